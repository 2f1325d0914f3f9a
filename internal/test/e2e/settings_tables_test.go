package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// These tests change OUTBOX_TABLE.

func TestJoiningTableIsBackfilledAlone(t *testing.T) {
	testenv.CI(t)
	f := setupChanging(t, "FOLLOW=inserts", "AFTER_PUBLISH=keep")
	f.publishAndLeave("kept")
	f.exec(`create table box2 (like box including all); insert into box2 (id, payload) values (1, 'before the join')`)
	f.env = f.with("AFTER_PUBLISH=mark", "TABLE=box,box*")
	f.migrate()
	if check := f.findCheck("publication_state"); check.State != "ok" {
		t.Errorf("doctor finds %+v", check)
	}
	r := f.streaming()
	f.exec(`create table box3 (like box including all); insert into box3 (id, payload) values (1, 'next tenant')`)
	f.migrate()
	f.awaitRows(1, "box3 where sent is not null")
	f.exec(`update box set sent = now()`)
	f.requirePayloads("kept", "before the join", "next tenant")
	requireNotLogged(t, r, "recovering missed events")
}

func TestCrashInTheBackfillOfAJoiningTable(t *testing.T) {
	testenv.Full(t)
	testenv.DetectRaces(t)
	f := setupChanging(t, "FOLLOW=inserts", "AFTER_PUBLISH=keep")
	f.publishAndLeave("kept")
	f.exec(`create table box2 (like box including all); insert into box2 (id, payload) values (1, 'before the join')`)
	f.env = f.with("AFTER_PUBLISH=mark", "TABLE=box,box2")
	f.migrate()
	f.exec(`create function fail() returns trigger language plpgsql as $$ begin raise 'not now'; end $$;
		create trigger fail before insert on outbox_relay.outbox_relay_backlog execute function fail()`)
	r := f.start()
	r.WaitLog("not now")
	r.Kill()
	f.exec(`drop function fail() cascade`)
	f.streaming()
	f.exec(`update box set sent = now()`)
	f.requirePayloads("kept", "before the join")
}

// The slot has the new table's row ahead of the row whose message is gone. That message must not count as the new table's event.
func TestTableJoinsAfterCrashWithConsumedMessages(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupTenants(t, 1)
	b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}, Retention: jetstream.WorkQueuePolicy, Duplicates: 100 * time.Millisecond})
	r := b.streaming(noWindow, "TABLE=public.events")
	b.requireStatus("published", b.bundle.insert(1))
	var unsent string
	b.crashDuring(r, func() []string {
		unsent = b.text(`insert into tenant_1.events (aggregate_type, event_type, payload) values ('order', 'created', '{}') returning id`)
		return b.bundle.insert(1)
	})
	b.consume(2)

	b.streaming(noWindow)
	b.requireNone("pending")
	if n := b.last(); n != 3 {
		t.Fatalf("the stream has got %d messages, want 3", n)
	}
	if got, want := b.consume(1), []string{name("tenant_1", unsent)}; !slices.Equal(got, want) {
		t.Errorf("the worker gets %v, want %v", got, want)
	}
}

func TestTableJoinsAfterCrashInAReplay(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupTenants(t, 1)
	r := b.streaming(noWindow, "TABLE=public.events")
	ids := b.bundle.insert(1)
	b.requireStatus("published", ids)
	b.exec(`create function hold() returns trigger language plpgsql as $$ begin perform pg_sleep(3600); return new; end $$;
		create trigger hold before update on outbox_relay_checkpoints for each row when (new.stream_sequence > 1) execute function hold()`)
	testenv.StartRelay(t, b.with("TABLE=public.events", "POSTGRES_URL="+b.url), "replay", "--yes", "--id", ids[0])
	b.awaitMessages(r, 2)
	b.killUnrecorded(r, func() { b.exec(`drop function hold() cascade`) })

	b.streaming(noWindow)
	later := b.publish(1)
	if got, want := int(b.last()), 2+len(later); got != want {
		t.Errorf("the stream has %d messages, want %d", got, want)
	}
}

func TestJoinIsNoDamageWithoutBackfills(t *testing.T) {
	testenv.Full(t)
	f := setupChanging(t, "FOLLOW=inserts", "BACKFILL=false", "TABLE=box,box*")
	join := func(table string) {
		f.exec(`create table ` + table + ` (like box including all)`)
		f.migrate()
		f.exec(`insert into ` + table + ` (id, payload) values (1, '` + table + `')`)
	}
	r := f.streaming()
	join("box2")
	f.requirePayloads("box2")
	requireLeaves(t, r)
	f.awaitFreeSlot()
	join("box3")
	f.expect(0, "", "doctor")
	f.expect(0, "nothing to do", "adopt --skip-missed --yes")
	r = f.streaming()
	f.requirePayloads("box2", "box3")
	requireLeaves(t, r)

	f.exec(`alter publication outbox_relay drop table box2; alter publication outbox_relay add table box2`)
	f.requireRefusal("may have been missed")
}

func TestTableThatIsTakenOutIsReported(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "second table")
	f.publishAndLeave("a")
	f.upsert(2, "left behind")
	r := f.streaming("TABLE=box")
	r.WaitLog("table was taken out of OUTBOX_TABLE")
	r.WaitLog("has 1 pending rows")
	f.expect(0, "", "wait", "TABLE=box")
	requireWords(t, f.status(f.with("TABLE=box")), "box2", "taken out")
	requireLeaves(t, r)
	f.streaming()
	f.requirePayloads("a", "left behind")
	f.awaitStatusCommand("Nothing is wrong")
}

// OUTBOX_BACKFILL=false is for the rows of a new table. Those of a table that was away are missed events.
func TestTableThatReturnsWithoutBackfillIsReported(t *testing.T) {
	testenv.Full(t)
	f := setupChanging(t, "FOLLOW=inserts", "BACKFILL=false", "TABLE=box,box*")
	f.exec(`create table box2 (like box including all); insert into box2 (id, payload) values (1, 'left out')`)
	f.migrate()
	r := f.streaming()
	f.awaitStatusCommand("Nothing is wrong")
	requireLeaves(t, r)
	r = f.streaming("TABLE=box")
	f.exec(`insert into box2 (id, payload) values (2, 'missed')`)
	f.upsert(1, "a")
	f.requirePayloads("a")
	requireLeaves(t, r)

	f.streaming()
	f.awaitStatusCommand("has left the rows of that time pending")
	f.expect(0, "", `replay --yes --id "public"."box2":2`)
	f.expect(0, "", "verify --accept-gaps --yes")
	f.awaitStatusCommand("Nothing is wrong")
}

// A trigger pauses the listing of the backlog after the first table, so that the second is locked only after the start's checks.
func TestTableThatIsLockedDuringTheListingIsBackfilledLater(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "second table", "FOLLOW=inserts", "COLUMN_DUE_AT=")
	f.exec(`insert into box (id, payload) values (1, 'first'); insert into box2 (id, payload) values (1, 'second');
		create function pause() returns trigger language plpgsql set lock_timeout = 0 as 'begin perform pg_advisory_xact_lock(1); return new; end';
		create trigger pause before insert on outbox_relay.outbox_relay_backlog for each row execute function pause();
		select pg_advisory_lock(1)`)
	f.start()
	f.awaitRows(1, "pg_stat_activity where datname = current_database() and wait_event = 'advisory'")
	release := f.holdLock(`lock table box2`)
	f.exec(`select pg_advisory_unlock(1)`)
	testenv.Eventually(t, "the first table's event", func() bool { return f.last() == 1 })
	release()
	f.requirePayloads("first", "second")
}
