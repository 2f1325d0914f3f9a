package e2e

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// These tests change settings in a rolling update, which stops the old relay once the new one is ready.

// startSpareWith returns a second relay, and the address of its probes.
func (f followed) startSpareWith(changes ...string) (*testenv.Relay, string) {
	address := fmt.Sprint("127.0.0.1:", testenv.FreePort(f))
	return f.start(append(changes, "HTTP_ADDR="+address)...), address
}

func TestSpareForeseesRefusals(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, c := range map[string]struct {
		before, after []string
		sql, reason   string
	}{
		"a row that is pending again": {[]string{"FOLLOW=inserts"}, []string{"FOLLOW=rows"}, `update {} set sent = null`, "stay pending next to the running relay"},
		"a new marker":                {nil, newMarker, "", oldRowsRefusal},
		"kept rows":                   {[]string{"FOLLOW=inserts", "AFTER_PUBLISH=keep"}, []string{"FOLLOW=rows", "AFTER_PUBLISH=mark", "PUBLISH_PENDING=true"}, "", oldRowsRefusal},
		"a scheduled row": {[]string{"COLUMN_DUE_AT=due"}, []string{"COLUMN_DUE_AT="},
			`insert into {} (id, due) values (2, now() + '30 days')`, "are scheduled for later"},
	} {
		t.Run(name, func(t *testing.T) {
			f := setupChanging(t, c.before...)
			f.migrate(c.after...)
			f.streaming()
			f.upsert(1, "a")
			f.requirePayloads("a")
			f.run(c.sql)
			_, address := f.startSpareWith(c.after...)
			f.requireReady(address, http.StatusServiceUnavailable, c.reason)
			f.expect(1, "fault    old_rows", "doctor", c.after...)
		})
	}
}

func TestSpareThatWasReadyTakesOver(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, c := range map[string]struct {
		before, after []string
		sql           string
		want          []string
	}{
		"a row is pending again": {[]string{"FOLLOW=inserts"}, []string{"FOLLOW=rows"}, `update {} set sent = null`, []string{"a", "a"}},
		"a row is scheduled": {[]string{"COLUMN_DUE_AT=due"}, []string{"COLUMN_DUE_AT="},
			`insert into {} (id, payload, due) values (2, 'later', now() + '30 days')`, []string{"a", "later"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := setupChanging(t, c.before...)
			old := f.streaming()
			f.upsert(1, "a")
			f.requirePayloads("a")
			spare, address := f.startSpareWith(c.after...)
			f.requireReady(address, http.StatusOK, "standby")
			f.run(c.sql)
			requireLeaves(t, old)
			spare.WaitLog("taking over as announced")
			f.env = f.with(c.after...)
			f.requirePayloads(c.want...)
		})
	}
}

func TestSpareTakesOverFromAnyAfterACrash(t *testing.T) {
	testenv.Full(t)
	f := setupChanging(t)
	f.declareStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events"}})
	old := f.streaming("STREAM_MODE=any")
	spare, address := f.startSpareWith()
	f.requireReady(address, http.StatusOK, "standby")
	old.Kill()
	spare.WaitLog("its last events may repeat")
	f.upsert(1, "a")
	f.requirePayloads("a")
}

// A spare has no reason to look at old rows while the slot is intact. So being ready is no license to publish them later.
func TestReadySpareBackfillsNoOldRows(t *testing.T) {
	testenv.CI(t)
	f := setupChanging(t, "FOLLOW=inserts", "AFTER_PUBLISH=keep")
	f.publishAndLeave("a")
	f.env = f.with("AFTER_PUBLISH=mark")
	f.migrate()
	old := f.streaming()
	spare, address := f.startSpareWith()
	f.requireReady(address, http.StatusOK, "standby")
	whileFrozen(spare, func() {
		requireLeaves(t, old)
		f.dropSlot()
	})
	requireEnd(t, spare, 1, oldRowsRefusal)
}
