package e2e

import (
	"fmt"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
	"outbox-relay/sink"
)

// With these settings, JetStream always or never refuses an id that it has seen.
const (
	longWindow      = "STREAM_DUPLICATE_WINDOW=1h"
	noDeduplication = "MESSAGE_ID=Outbox-Id"
)

// publishCopy stores the message of a row, as a relay did that could not record it.
func (b *bundle) publishCopy(id string) {
	b.Helper()
	payload := b.text(`select payload::text from events where id = $1`, id)
	_, err := b.js.PublishMsg(b.Context(), &nats.Msg{Subject: "events.order.created", Header: nats.Header{"Nats-Msg-Id": {id}, "Outbox-Position": {"0/0/0/1"}}, Data: []byte(payload)})
	b.must(err)
}

// setupSerial has an application's outbox whose ids come from a sequence.
func setupSerial(t *testing.T, cluster *pgserver.Cluster) *bundle {
	t.Helper()
	b := setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})
	b.exec(`create table events (id bigserial primary key, aggregate_type text default 'order', event_type text default 'created', payload text)`)
	b.env["OUTBOX_TABLE"] = "events"
	b.env["OUTBOX_COLUMN_ID"] = "id"
	b.migrate()
	return b
}

// insertAndWait inserts an event for each payload, and waits until no row is pending.
func (b *bundle) insertAndWait(payloads ...string) {
	b.Helper()
	b.exec(`insert into events (payload) select unnest($1::text[])`, payloads)
	b.awaitNonePending()
}

func (b *bundle) awaitNonePending() {
	b.Helper()
	testenv.Eventually(b, "an outcome for every row", func() bool { return b.count(`select count(*) from events where status = 'pending'`) == 0 })
}

// requireContents compares the stream with messages written as id=payload.
func (b *bundle) requireContents(want ...string) {
	b.Helper()
	var got []string
	for _, m := range b.messages() {
		got = append(got, fmt.Sprintf("%s=%s", m.id, m.Data))
	}
	if !slices.Equal(got, want) {
		b.Fatalf("the stream has %q, want %q", got, want)
	}
}

// origin returns the name that the relay's messages carry.
func (b *bundle) origin() string {
	return sink.StreamConfig{SystemID: b.text(`select system_identifier::text from pg_control_system()`), Slot: b.slot()}.Origin()
}

// takeSnapshot copies the cluster's files. The copy isn't started.
func (b *bundle) takeSnapshot(signal string) *pgserver.Cluster {
	b.Helper()
	b.must(b.cluster.Stop(b.Context(), pgserver.Fast))
	snapshot := testenv.CopyPostgres(b, b.cluster, signal, nil)
	b.must(b.cluster.Restart(b.Context()))
	b.sql = b.connect()
	return snapshot
}

// startCopy starts a copy of the cluster, and returns a bundle with its outbox and the same stream.
func (b *bundle) startCopy(snapshot *pgserver.Cluster) *bundle {
	b.Helper()
	b.must(snapshot.Restart(b.Context()))
	twin := *b
	twin.cluster = snapshot
	twin.url = snapshot.URL(b.database())
	twin.env = b.with("POSTGRES_URL=" + twin.url)
	twin.sql = twin.connect()
	return &twin
}

// A restored disk snapshot stays on its timeline, and its sequence gives ids that the stream already has.
func TestIDsRecurAfterASnapshotRestore(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "only the position differs")
	testenv.OneVersion(t)
	t.Parallel()
	for name, c := range map[string]struct {
		settings   []string
		payload    string // of the event that gets the id of "old"
		slotIsLost bool
	}{
		"only the position differs": {[]string{noDeduplication, "HEADERS=minimal"}, "old", false},
		"only the payload differs":  {[]string{noDeduplication, "HEADERS=minimal"}, "new", true},
		"only the time differs":     {[]string{noDeduplication}, "old", true},
		"within the window":         {[]string{longWindow, "HEADERS=minimal"}, "old", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupSerial(t, testenv.OwnPostgres(t, nil))
			r := b.streaming(c.settings...)
			b.insertAndWait("kept")
			requireLeaves(t, r)
			snapshot := b.takeSnapshot("")
			r = b.streaming(c.settings...)
			b.insertAndWait("old")
			requireLeaves(t, r)

			b = b.startCopy(snapshot)
			if c.slotIsLost {
				b.dropSlot()
			}
			b.exec(`select pg_switch_wal()`)
			b.exec(`insert into events (payload) values ($1), ('last')`, c.payload)
			r = b.start(c.settings...)
			b.awaitNonePending()
			if c.settings[0] == longWindow {
				b.requireContents("1=kept", "2=old", "3=last")
				r.WaitLog("can run `outbox-relay retry ID` from")
				requireLeaves(t, r)
				b.exec(`update outbox_relay_checkpoints set stream_sequence = 1, message_id = null`) // as if "last" had not followed
				requireLeaves(t, b.streaming())
				if status := b.text(`select status from events where id = 2`); status != "failed" {
					t.Errorf("the refused event is %s", status)
				}
				return
			}
			b.requireContents("1=kept", "2=old", "2="+c.payload, "3=last")
			r.WaitLog("messages have the ids of different events")
		})
	}
}

// The events that a restore has lost were consumed. Their sequences are not those of the events that came after it.
func TestSnapshotRestoreOnAWorkQueue(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.OwnPostgres(t, nil))
	b.workQueue()
	b.streaming(noDeduplication).Kill()
	snapshot := b.takeSnapshot("")
	r := b.streaming(noDeduplication)
	b.insertAndWait("old")
	requireLeaves(t, r)
	b.consume(1)

	b = b.startCopy(snapshot)
	b.exec(`insert into events (payload) values ('new'), ('last')`)
	b.start(noDeduplication)
	b.awaitNonePending()
	if last := b.last(); last != 3 {
		t.Errorf("the stream ends at %d, want 3", last)
	}
}

// Another outbox stores its event 1 exactly where this relay sends its own. JetStream answers "duplicate" with
// the expected sequence.
func TestDuplicateOfAnotherOutbox(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.Postgres(t))
	b.streaming(longWindow)
	b.publish(nats.Header{"Nats-Msg-Id": {"1"}})
	b.insertAndWait("ours")
	if status := b.text(`select status from events`); status != "failed" {
		t.Errorf("the event is %s, but the stream has only the other outbox's", status)
	}
	b.requireContents(`1="foreign"`)
}

// The snapshot is from the middle of a backfill, and the stream has later events of the slot, too.
func TestRestoreIntoAnUnfinishedBatch(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.OwnPostgres(t, nil))
	b.exec(`insert into events (payload) values ('table');
		create function stall() returns trigger language plpgsql as 'begin perform pg_advisory_xact_lock(7); return new; end';
		create trigger stall before update on outbox_relay_batches for each row execute function stall(); select pg_advisory_lock(7)`)
	r := b.start(noDeduplication)
	testenv.Eventually(t, "the row's message", func() bool { return b.last() == 1 })
	r.Kill()
	b.exec(`select pg_terminate_backend(pid, 60000) from pg_stat_activity where application_name like 'outbox-relay%';
		insert into events (payload) values ('slot')`)
	snapshot := b.takeSnapshot("")
	r = b.streaming(noDeduplication)
	b.awaitNonePending()
	requireLeaves(t, r)

	b = b.startCopy(snapshot)
	b.streaming(noDeduplication)
	b.insertAndWait("new")
	b.requireContents("1=table", "2=slot", "3=new")
}
