package e2e

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// setupBeforeWinter returns an outbox with local due times, in a zone whose clocks go back by an hour after the delay.
// The zone's name is its rule for Postgres, and names a file for Go (RFC 8536).
func setupBeforeWinter(t *testing.T, delay time.Duration) followed {
	t.Helper()
	t.Parallel()
	end := time.Now().UTC().Add(delay).Truncate(time.Minute)
	begin := end.AddDate(0, 0, -100)
	wall := end.Add(time.Hour)
	zone := fmt.Sprintf("AAA0BBB,%d/0,%d/%s", begin.YearDay()-1, wall.YearDay()-1, wall.Format("15:04"))
	g := setupGuest(t, strings.Replace(timedBox, "due timestamptz", "due timestamp", 1), "FOLLOW=rows", "COLUMN_DUE_AT=due", timedMarker, "TIME_ZONE="+zone)
	file, err := binary.Append([]byte("TZif"), binary.BigEndian, []uint32{7: 2, 2, 8, uint32(begin.Unix()), uint32(end.Unix())})
	g.must(err)
	file = append(file, "\x01\x00"+"\x00\x00\x00\x00\x00\x00"+"\x00\x00\x0e\x10\x01\x04"+"AAA\x00BBB\x00"...)
	g.env["ZONEINFO"] = t.TempDir()
	path := filepath.Join(g.env["ZONEINFO"], zone)
	g.must(os.MkdirAll(filepath.Dir(path), 0o700))
	g.must(os.WriteFile(path, file, 0o600))
	g.migrate()
	g.exec(`select set_config('timezone', $1, false)`, zone)
	return followed{g, "box", "sent = null"}
}

func TestRowIsDueBeforeClocksGoBack(t *testing.T) {
	testenv.CI(t)
	f := setupBeforeWinter(t, 40*time.Minute)
	f.run(`insert into {} (id, payload, due) values (1, 'backlog', localtimestamp)`)
	f.streaming()
	f.run(`insert into {} (id, payload, due) values (2, 'now', localtimestamp), (3, 'always', null),
		(4, 'swept', localtimestamp + '2 s'), (5, 'later', localtimestamp + '20 min')`)
	f.requirePayloads("backlog", "now", "always", "swept")
	f.requireFindings("")
}

// The clocks have shown the next 50 minutes already.
func TestRowStaysDueAfterClocksGoBack(t *testing.T) {
	testenv.CI(t)
	f := setupBeforeWinter(t, -10*time.Minute)
	f.streaming()
	f.run(`insert into {} (id, payload, due) values (1, 'shown', localtimestamp + '30 min'), (2, 'later', localtimestamp + '55 min')`)
	f.requirePayloads("shown")
	f.requeue(1)
	f.requirePayloads("shown", "shown")
}

// The release a577305 leaves the first row to the sweep. The message that it has sent must not count as that row's.
func TestUpgradeAfterCrashBeforeClocksGoBack(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	f := setupBeforeWinter(t, 40*time.Minute)
	f.createWorkQueue()
	r := testenv.StartBinary(t, testenv.ReleaseBinary(t, "a577305"), f.env)
	r.WaitLog("msg=streaming")
	release := f.holdRecording()
	f.run(`insert into {} (id, payload, due) values (1, 'now', localtimestamp), (2, 'always', null)`)
	f.consume(1)
	f.killUnrecorded(r, release)
	f.start()
	f.awaitRows(2, "box where sent is not null")
	f.requirePayloads("now")
}

// The backfill's transaction begins before the slot is created, and gets its snapshot afterwards.
func TestRowsThatCommitDuringTheFirstStartAreBackfilled(t *testing.T) {
	f := setupFollowed(t, "time")
	release := f.holdOpen(`select pg_current_xact_id()`)
	f.start()
	f.awaitRows(1, "pg_replication_slots where slot_name = '"+f.slot()+"'")
	f.run(`insert into {} (id, payload, due) values (1, 'due at once', now()), (2, 'clock ahead', now() + '0.5 s'), (3, 'scheduled', now() + '1 day')`)
	release("")
	for _, m := range f.requirePayloads("due at once", "clock ahead") {
		if strings.Contains(m.id, "sweep") {
			t.Errorf("message %s comes from a sweep", m.id)
		}
	}
}
