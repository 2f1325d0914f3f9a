package e2e

import (
	"strings"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// Events without a row are published in the order of commits, among those of rows, each once, also across a crash; and
// only those of whoever may emit them.
func TestEmittedEvents(t *testing.T) {
	t.Parallel()
	b := setup(t)
	r := b.streaming()
	var ids []string
	emit := func(sql string, args ...any) {
		b.Helper()
		ids = append(ids, b.text(`select outbox_emit(`+sql+`)`, args...))
	}
	both := func() {
		b.Helper()
		b.must(pgx.BeginFunc(t.Context(), b.sql, func(pgx.Tx) error {
			ids = append(ids, b.insert(2)...)
			emit(`'order', 'placed', '{"n": 1}'`)
			ids = append(ids, b.insert(1)...)
			return nil
		}))
	}
	both()
	emit(`'order', 'shipped', $1::bytea, aggregate_id => 'größe', headers => '{"content-type": "image/png"}'`, []byte{0, 1, '\n', 0xff})
	messages := b.requireStream(ids)
	if first, last := messages[2], messages[4]; first.Subject != "events.order.placed" || string(first.Data) != `{"n": 1}` ||
		string(last.Data) != "\x00\x01\n\xff" || last.Header.Get("content-type") != "image/png" || last.Header.Get("ce-subject") != "gr%C3%B6%C3%9Fe" {
		t.Errorf("%s %q, %v %q", first.Subject, first.Data, last.Header, last.Data)
	}

	release := b.holdRecording()
	both()
	testenv.Eventually(t, "events in the stream", func() bool { return b.last() == uint64(len(ids)) })
	b.killUnrecorded(r, release)
	r = b.streaming()
	both()
	b.requireStream(ids)

	b.exec(`create role outsider; grant usage on schema public to outsider; set role outsider`)
	if _, err := b.sql.Exec(t.Context(), `select outbox_emit('order', 'placed', '{}')`); !postgres.HasCode(err, pgerrcode.InsufficientPrivilege) {
		t.Errorf("anybody can emit events: %v", err)
	}
	b.exec(`reset role; drop owned by outsider; drop role outsider`)
	b.exec(`select pg_logical_emit_message(true, 'outbox_event:' || 'events'::regclass::oid, 'forged')`)
	r.WaitLog("ignored a request")
	emit(`'order', 'placed', repeat('x', 2000000)`)
	testenv.Eventually(t, "the large event to be parked", func() bool {
		return b.count(`select count(*) from outbox_relay_leftovers where outcome = 'failed' and id = $1`, ids[len(ids)-1]) == 1
	})
	ids = ids[:len(ids)-1]
	// Bytes that are no text are kept as such.
	parked := b.text(`select outbox_emit('order', 'placed', decode(repeat('00ff', 1000000), 'hex'))`)
	testenv.Eventually(t, "the large picture to be parked", func() bool {
		return b.count(`select count(*) from outbox_relay_leftovers where id = $1 and event ->> 'payload' = '\x' || repeat('00ff', 1000000)`, parked) == 1
	})
	both()
	b.requireStream(ids)
	requireLeaves(t, r)
	if logs := r.Logs(); strings.Contains(logs, "rows deleted or no longer pending") {
		t.Error("the relay looks for rows that were never there")
	}
}

// Rows that were published again are not mixed up with events without a row: those that are recorded together with such an
// event get their outcome, and a parked one is kept.
func TestEmittedEventsAfterReplay(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming()
	ids := b.insert(2)
	b.requireStatus("published", ids)
	b.ask(map[string]any{"replay": "again", "ids": ids})
	testenv.Eventually(t, "the replay to be recorded, since nothing follows it before", func() bool {
		return b.count(`select count(*) from outbox_relay_checkpoints where stream_sequence = 4`) == 1
	})

	release := b.holdRecording()
	ids = b.insert(1)
	testenv.Eventually(t, "the recorder to wait", func() bool {
		return b.count(`select count(*) from pg_stat_activity where application_name = 'outbox-relay recorder' and datname = current_database() and wait_event_type = 'Lock'`) == 1
	})
	b.must(pgx.BeginFunc(t.Context(), b.sql, func(pgx.Tx) error {
		b.text(`select outbox_emit('order', 'placed', '{}')`)
		ids = append(ids, b.insert(3)...)
		return nil
	}))
	testenv.Eventually(t, "all events", func() bool { return b.last() == 9 })
	release()
	parked := b.text(`select outbox_emit('order', 'placed', repeat('x', 2000000))`)
	b.requireStatus("published", append(ids, b.insert(1)...))
	if n := b.count(`select count(*) from outbox_relay_leftovers where outcome = 'failed' and id = $1`, parked); n != 1 {
		t.Errorf("the event that no message can carry is kept %d times", n)
	}
	requireLeaves(t, r)
}

// The command wait ends once everything that was committed before is published, with no other writer and in any mode:
// a backlog, rows that nobody may see as published, and events without a row.
func TestWaitForEverything(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "mark")
	t.Parallel()
	for _, mode := range []string{"mark", "keep"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setupOn(t, testenv.SeasonedPostgres(t, nil), testenv.NATSOptions{})
			after := "AFTER_PUBLISH=" + mode
			ids := b.insert(5000)
			waiting := testenv.StartRelay(t, b.with(after), "wait")
			waiting.WaitLog("slot " + b.slot() + " does not exist: start the relay")
			r := b.streaming(after)
			requireEnd(t, waiting, 0, "published or parked")
			if n := b.last(); n != uint64(len(ids)) {
				t.Errorf("%d of %d events were published", n, len(ids))
			}
			ids = append(ids, b.insert(2000)...)
			for range 50 {
				ids = append(ids, b.text(`select outbox_emit('order', 'placed', '{}')`))
			}
			requireEnd(t, testenv.StartRelay(t, b.with(after), "wait"), 0)
			if n := b.last(); n != uint64(len(ids)) {
				t.Errorf("%d of %d events were published", n, len(ids))
			}
			requireEnd(t, testenv.StartRelay(t, b.with(after), "wait"), 0) // with nothing to do
			requireLeaves(t, r)
			waiting = testenv.StartRelay(t, b.with(after), "wait") // the relay finds its message as it starts
			waiting.WaitLog("no relay reads from slot")
			r = b.streaming(after)
			requireEnd(t, waiting, 0)
			requireLeaves(t, r)
		})
	}
}

// After a lost slot, the relay's own events without a row are not messages of other publishers.
func TestEmittedEventsAfterALostSlot(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming(noWindow)
	b.requireStatus("published", b.insert(1))
	release := b.holdRecording()
	b.text(`select outbox_emit('order', 'placed', '{}')`)
	b.text(`select outbox_emit('order', 'placed', '{}')`)
	testenv.Eventually(t, "3 messages", func() bool { return b.last() == 3 })
	r.Kill()
	release()
	b.dropSlot()
	r = b.streaming(noWindow)
	b.requireStatus("published", b.insert(1))
	if b.count(`select count(*) from outbox_relay_checkpoints where slot = $1 and foreign_seen`, b.slot()) != 0 {
		t.Errorf("nobody else has published; log:\n%s", r.Logs())
	}
}

// Postgres can deliver a row before the logical message that precedes it in WAL, if they are in different subtransactions.
func TestRowInASavepointDoesNotOvertakeAnEmittedEvent(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.streaming()
	var want []string
	for range 3 { // other WAL can come between the two, and hide the fault
		b.exec(`begin; savepoint emitting`)
		want = append(want, b.emitMany(1)...)
		b.exec(`release emitting`)
		want = append(want, b.insert(1)...)
		b.exec(`commit`)
	}
	b.requireStream(want)
}
