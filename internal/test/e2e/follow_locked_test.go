package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// After a crash, neither the consumed messages nor their locked rows can be read. Only the row that has changed is sent again.
func TestLockedRowsOfConsumedMessagesAfterCrash(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for after, pending := range map[string]string{"mark": "box2 where sent is null", "delete": "box2"} {
		t.Run(after, func(t *testing.T) {
			f := setupFollowed(t, "second table", "AFTER_PUBLISH="+after)
			f.createWorkQueue()
			r := f.streaming()
			release := f.holdRecording()
			f.run(`insert into {} (id) values (1); update {} set payload = 'filled'`)
			f.run(`begin; savepoint orm; insert into {} (id, payload) values (2, 'saved'), (3, 'old'); commit`)
			f.consume(3)
			f.killUnrecorded(r, release)
			f.run(`update {} set payload = 'new' where id = 3`)
			unlock := f.holdOpen(`lock table box2`)
			f.start()
			f.awaitRows(1, "outbox_relay.outbox_relay_checkpoints where stream_sequence = 3")
			unlock("")
			f.awaitRows(0, pending)
			f.requirePayloads("new")
		})
	}
}

// The row of a lost message is marked already, so no sweep would find it. The relay must wait for the lock.
func TestLockedRowOfForgottenMessage(t *testing.T) {
	testenv.Full(t)
	f := setupFollowed(t, "second table", "CONFIRM_DELAY=1h", noWindow)
	f.loseSecondMessage()
	unlock := f.holdOpen(`lock table box2`)
	f.start().WaitLog(problem.RowsUnreadable.Message)
	unlock("")
	f.upsert(3, "later")
	f.awaitRows(3, "box2 where sent is not null")
	if m := f.messages(); len(m) != 3 || string(m[1].Data) != "forgotten" {
		t.Errorf("the stream has %d messages, want the lost one as the second of three", len(m))
	}
}

// With any, a start can't tell which unrecorded events are stored. It leaves those of a locked table to the sweep, whose ids differ.
func TestLockedTableRepeatsUnrecordedEventsWithAnyStream(t *testing.T) {
	testenv.Full(t)
	f := setupFollowed(t, "second table")
	f.useAnyStream(jetstream.StreamConfig{Duplicates: time.Hour})
	f.crashWithUnrecorded(`insert into {} (id, payload) values (1, 'unrecorded')`, 1)
	unlock := f.holdOpen(`lock table box2`)
	r := f.streaming()
	f.exec(`insert into box (id, payload) values (2, 'other table')`)
	f.awaitRows(1, "box where sent is not null")
	unlock("")
	f.requirePayloads("unrecorded", "other table", "unrecorded")
	requireWords(t, r.Logs(), "events in this range may repeat")
}

func TestNewSessionGivesNoFalseAllClear(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "second table")
	r := f.streaming()
	f.exec(`revoke select on box2 from ` + f.role)
	r.WaitLog("the rows of a table can't be read")
	f.exec(`select pg_terminate_backend(active_pid) from pg_replication_slots where slot_name = $1`, f.slot())
	testenv.Eventually(t, "a new session", func() bool { return strings.Count(r.Logs(), "msg=streaming") > 1 })
	f.run(`insert into box (id, due) values (1, 'infinity'); update box set due = now()`)
	f.awaitMessages(r, 1)
	requireNotLogged(t, r, "can be read again")
}
