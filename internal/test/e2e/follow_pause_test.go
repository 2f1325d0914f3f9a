package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

func TestPauseAfterCrashNamesItsRow(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, c := range map[string]struct{ change, line string }{
		"reused":    {`delete from {}; insert into {} (id, payload) values (71, 'b')`, "row 71 reuses the id of message 1 within the duplicate window: waiting"},
		"postponed": {`insert into {} (id) values (72); update {} set due = 'infinity' where id = 72`, "id=72 reason=scheduled"},
	} {
		t.Run(name, func(t *testing.T) {
			f := setupFollowed(t, "time", "STREAM_DUPLICATE_WINDOW=10m")
			r := f.streaming()
			f.upsert(71, "a")
			f.requirePayloads("a")
			r.Kill()
			f.run(c.change)
			f.start().WaitLog(c.line)
		})
	}
}
