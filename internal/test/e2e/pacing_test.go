package e2e

import (
	"syscall"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// watchRecords returns a function that says how often the relay has written its checkpoint since this call.
func (b *bundle) watchRecords() (count func() int) {
	b.Helper()
	b.exec(`create sequence records; grant all on records to public;
		create function count_record() returns trigger language plpgsql as 'begin perform nextval(''public.records''); return null; end';
		create trigger counted after update of stream_sequence on outbox_relay_checkpoints for each row execute function count_record()`)
	return func() int { return b.count(`select last_value from records`) }
}

// An even flow never leaves the recorder a round without outcomes. It must come to rest all the same.
func TestEvenFlowIsRecordedRarely(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFresh(t)
	b.migrate()
	b.streaming()
	countRecords := b.watchRecords()
	const events = 120
	began := time.Now()
	pace := time.NewTicker(25 * time.Millisecond)
	defer pace.Stop()
	for range events {
		<-pace.C
		b.insert(1)
	}
	testenv.Eventually(t, "the marks", func() bool { return b.count(`select count(*) from events where status = 'published'`) == events })
	records := countRecords()
	if most := 8 + 2*int(time.Since(began).Seconds()); records > most {
		t.Errorf("%d records for %d events, want at most %d", records, events, most)
	}
}

// The publication's fingerprint costs Postgres more than the rest of a record, so records in quick succession don't read it each time.
// Parked events cause such records: the next event is sent only after theirs.
func TestPublicationIsComparedOncePerSecond(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFresh(t)
	b.migrate()
	b.exec(`do $$ begin execute format('alter database %I set track_functions = %L', current_database(), 'all'); end $$`)
	began := time.Now()
	r := b.streaming()
	countRecords := b.watchRecords()
	const parked = 100
	b.exec(`insert into events (aggregate_type, event_type, payload, headers)
		select 'order', 'created', '{}', case when i % 2 = 1 then '{"Nats-Msg-Id": "reserved"}'::jsonb end from generate_series(1, 2 * $1::int) i`, parked)
	b.awaitNonePending()
	requireLeaves(t, r)
	testenv.Eventually(t, "the relay's backends to end, and so to report their calls", func() bool {
		return b.count(`select count(*) from pg_stat_activity where datname = current_database() and application_name like 'outbox-relay%'`) == 0
	})
	if records := countRecords(); records < parked {
		t.Fatalf("%d records for %d parked events", records, parked)
	}
	const atStartAndStop = 20
	calls := b.count(`select coalesce(sum(calls), 0) from pg_stat_user_functions where funcname = 'outbox_relay_publication_state'`)
	if most := atStartAndStop + 2*int(time.Since(began).Seconds()); calls == 0 || calls > most {
		t.Errorf("the fingerprint was read %d times, want 1 to %d", calls, most)
	}
}

// A script's time limit ends wait with a line that says what is in doubt.
func TestWaitIsInterrupted(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFresh(t)
	b.migrate()
	waiting := testenv.StartRelay(t, b.asRelay(b.with()), "wait")
	waiting.WaitLog("start the relay")
	waiting.Signal(syscall.SIGTERM)
	requireEnd(t, waiting, 1, "stopped: not every event")
}
