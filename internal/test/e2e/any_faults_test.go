package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// These tests are for the rows of docs/faults.md that the fault suite doesn't cover with OUTBOX_STREAM_MODE=any.

func TestAnyStreamRepeatsAfterTheDuplicateWindow(t *testing.T) {
	testenv.Full(t)
	b := setupAny(t, jetstream.StreamConfig{Subjects: []string{"events.>", "probe"}, Duplicates: 100 * time.Millisecond})
	ids := b.crashAfter(b.streaming(), 3)
	// Once the stream has stored a later id twice, it has forgotten the events' ids, too.
	testenv.Eventually(t, "the end of the duplicate window", func() bool {
		ack, err := b.js.Publish(t.Context(), "probe", nil, jetstream.WithMsgID("probe"))
		b.must(err)
		return ack.Sequence == uint64(len(ids))+2
	})
	b.must(b.stream().Purge(t.Context()))
	b.streaming()
	b.requireStatus("published", ids)
	b.requireStream(ids)
}

func TestAnyStreamRepeatsNoRemovedMessage(t *testing.T) {
	testenv.Full(t)
	b := setupAny(t, jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy, Duplicates: time.Hour})
	ids := b.crashAfter(b.streaming(), 3)
	b.must(b.stream().DeleteMsg(t.Context(), 3))
	b.consume(1)
	b.streaming()
	b.requireStatus("published", ids)
	if last := b.last(); last != 3 {
		t.Errorf("the stream's last sequence is %d, want 3", last)
	}
}

func TestAnyStreamAfterALostSlot(t *testing.T) {
	testenv.Full(t)
	b := setupAny(t, jetstream.StreamConfig{})
	unmarked := b.crashAfter(b.streaming(), 3)
	b.must(b.stream().Purge(t.Context()))
	b.dropSlot()
	missed := b.insert(2)
	requireEnd(t, b.start("AFTER_PUBLISH=keep"), 1, "is gone", "adopt --start-over")
	b.streaming()
	b.requireStatus("published", slices.Concat(unmarked, missed))
	b.requireStream(slices.Concat(unmarked, missed))
}

func TestAnyStreamStopsAtFaultsOfTheDatabase(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for says, statement := range map[string]string{
		"has no column payload": `alter table events rename column payload to other`,
		"has no checkpoint":     `delete from outbox_relay_checkpoints`,
		"old primary":           `update outbox_relay_checkpoints set timeline = timeline + 1`,
	} {
		t.Run(says, func(t *testing.T) {
			b := setupAny(t, jetstream.StreamConfig{})
			b.pastRun(1)
			b.exec(statement)
			requireEnd(t, b.start(), 1, says)
		})
	}
}

func TestAnyStreamPublishesDeferredEvents(t *testing.T) {
	testenv.Full(t)
	b := setupAny(t, jetstream.StreamConfig{})
	withoutSlot := b.emitMany(2)
	b.streaming()
	b.requireStream(withoutSlot)
	b.exec(`truncate outbox_relay_secret`)
	withoutSecret := b.emitMany(2)
	b.requireStream(slices.Concat(withoutSlot, withoutSecret))
}

func TestAnyStreamMarksALockedRowLater(t *testing.T) {
	testenv.Full(t)
	b := setupAny(t, jetstream.StreamConfig{})
	earlier := b.pastRun(1)
	locked := b.insert(1)
	tx, err := b.connect().Begin(t.Context())
	b.must(err)
	_, err = tx.Exec(t.Context(), `select from events where id = $1 for update`, locked[0])
	b.must(err)
	b.streaming()
	later := b.insert(2)
	b.requireStatus("published", later)
	b.must(tx.Commit(t.Context()))
	b.requireStatus("published", locked)
	b.requireStream(slices.Concat(earlier, locked, later))
}

func TestAnyStreamParksAnIllegalHeader(t *testing.T) {
	testenv.Full(t)
	b := setupAny(t, jetstream.StreamConfig{})
	b.streaming()
	b.requireFailed(b.insertRow(`'{"Nats-Msg-Id": "mine"}'`, `'1'`), "is reserved")
	b.requireStream(b.insert(1))
}

func TestAnyStreamStoresAReusedID(t *testing.T) {
	testenv.Full(t)
	b := setupAny(t, jetstream.StreamConfig{Duplicates: time.Hour})
	b.streaming()
	b.exec(`alter table events disable trigger on_events_create`)
	for range 2 {
		b.insertAs("twice", `1`)
		b.requireStatus("published", []string{"twice"})
		b.exec(`delete from events where id = 'twice'`)
	}
	b.requireStream([]string{"twice", "twice"})
}

// The clone is a restored snapshot, so its event has the id of the original's second one.
func TestAnyStreamGetsTheEventsOfAClone(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.OwnPostgres(t, nil))
	b.useAnyStream(jetstream.StreamConfig{})
	b.streaming()
	b.insertAndWait("first")
	clone := b.startCopy(b.takeSnapshot(""))
	b.insertAndWait("production")
	clone.streaming()
	clone.insertAndWait("staging")
	b.insertAndWait("last")
	b.requireContents("1=first", "2=production", "2=staging", "3=last")
}
