package e2e

// This file tests the evidence for undone events, and what their record may hide.

import (
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// failOverAndLose publishes events after a snapshot, and returns a promoted copy of that snapshot. With isConsumed, the stream is a work
// queue that no longer has those events. The relay is killed, so that no clean stop is evidence.
func failOverAndLose(t *testing.T, events int, isConsumed bool) *bundle {
	b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
	if isConsumed {
		b.workQueue()
	}
	r := b.streaming()
	b.requireStatus("published", b.insert(2))
	r.Kill()
	b.awaitFreeSlot()
	snapshot := b.takeSnapshot("standby.signal")
	r = b.streaming()
	b.requireStatus("published", b.insert(events))
	r.Kill()
	if isConsumed {
		b.consume(2 + events)
	}
	twin := b.startCopy(snapshot)
	twin.exec(`select pg_promote()`)
	twin.exec(`select pg_drop_replication_slot(slot_name) from pg_replication_slots`)
	return twin
}

func TestNewRowsDoNotHideUndoneEventsOfAWorkQueue(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := failOverAndLose(t, 3, true)
	b.insert(5)
	b.runToEnd(0, "adopt", "--yes", "--stream-end")
	b.requireProblem("phantom_events")
}

// The rows of the consumed messages are pending, since the relay was killed before it marked them.
func TestPendingRowsFromBeforeARestartAreNoLoss(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
	b.workQueue()
	r := b.streaming()
	b.requireStatus("published", b.insert(2))
	b.crashAfter(r, 3)
	b.consume(5)
	b.takeSnapshot("") // it restarts the server
	b.dropSlot()
	b.insert(5)
	b.runToEnd(0, "adopt", "--yes", "--stream-end")
	b.requireNoProblem("phantom_events")
	b.requireProblem("restore_unchecked")
}

func TestLockAtTheStartAfterARestore(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for kind, heldUntil := range map[string]string{"phantom_events": "trying again to check it", "restore_unchecked": "continuing without checking"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
			r := b.streaming()
			b.requireStatus("published", b.insert(2))
			r.Kill()
			b.awaitFreeSlot()
			snapshot := b.takeSnapshot("")
			r = b.streaming()
			b.requireStatus("published", b.insert(3))
			r.Kill()

			// The copy stays on its timeline, and has no slot. So only the rows can show what is lost.
			b = b.startCopy(snapshot)
			b.dropSlot()
			release := b.holdLock(`lock table events`)
			r = b.start()
			r.WaitLog(heldUntil)
			release()
			r.WaitLog("created the slot")
			b.requireProblem(kind)
		})
	}
}

func TestStrayMessageAfterUndoneEventsIsReported(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := failOverAndLose(t, 3, false)
	r := b.streaming()
	b.requireStatus("published", b.insert(1))
	b.requireNoProblem("foreign_messages")
	b.publish(nil)
	b.requireStatus("published", b.insert(1))
	b.requireProblem("foreign_messages")
	if strings.Contains(r.Logs(), "trying again to check it") {
		t.Error("the relay has waited for a lock that nobody held")
	}
}
