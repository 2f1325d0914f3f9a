package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

// No limit explains the hole that a deleted test message leaves, so it stands for no event.
func TestDeletedMessageIsNoEvent(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.Postgres(t))
	r := b.streaming()
	b.insertAndWait("before")
	r.Kill()
	b.must(b.stream().DeleteMsg(t.Context(), b.publish(nil)))
	b.exec(`insert into events (payload) values ('one'), ('two')`)
	r = b.start()
	b.awaitNonePending()
	if n := b.stream().CachedInfo().State.Msgs; n != 3 {
		t.Fatalf("the stream has %d of 3 events", n)
	}
	r.WaitLog("messages were deleted before they could be compared")
}

// After one message by hand and a run of the relay's own, a crash on a work queue needs no repair.
func TestForeignMessageLapses(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	b.workQueue()
	requireLeaves(t, b.streaming())
	b.publish(nil)
	b.consume(1)
	foreignSeen := func() bool { return b.count(`select count(*) from outbox_relay_checkpoints where foreign_seen`) == 1 }
	r := b.streaming()
	b.requireStatus("published", b.insert(31))
	if !foreignSeen() {
		t.Fatal("the message lapsed after 31 events")
	}
	b.insert(1)
	testenv.Eventually(t, "the message to lapse", func() bool { return !foreignSeen() })

	release := b.holdRecording()
	unrecorded := b.insert(3)
	b.consume(35)
	b.killUnrecorded(r, release)
	b.serveMetrics()
	r = b.streaming()
	b.requireStatus("published", unrecorded)
	if last := b.last(); last != 36 {
		t.Errorf("the stream ends at %d, want 36", last)
	}
	requireWords(t, r.Logs(), "events count as stored", "first_id="+unrecorded[0], "last_id="+unrecorded[2])
	if n := b.metric("outbox_relay_events_inferred_total"); n != 3 {
		t.Errorf("%v events are counted as inferred, want 3", n)
	}
}

// The consumed messages of a publisher that has come back never count as events, until an operator says that it is gone.
func TestReturningPublisherIsRemembered(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	b.workQueue()
	requireLeaves(t, b.streaming())
	foreignSeen := func() bool { return b.count(`select count(*) from outbox_relay_checkpoints where foreign_seen`) == 1 }
	publishTwice := func() *testenv.Relay {
		r := b.streaming()
		for range 2 {
			b.publish(nil)
			b.consume(1)
			b.requireStatus("published", b.insert(1))
			b.requireStatus("published", b.insert(40))
			b.consume(41)
		}
		return r
	}
	requireLeaves(t, publishTwice())
	if !foreignSeen() {
		t.Fatal("the publisher is forgotten")
	}
	b.runToEnd(0, "adopt", "--forget-publishers", "--yes")
	b.consume(len(b.pastRun(40)))
	if foreignSeen() {
		t.Fatal("the publisher is still remembered")
	}

	publishTwice().Kill()
	b.publish(nil)
	b.consume(1)
	ids := b.insert(2)
	requireEnd(t, b.start(), 1, "are gone", "OUTBOX_STREAM_MODE=any")
	b.streaming("STREAM_MODE=any")
	b.requireStatus("published", ids)
	b.requireStream(ids)
}
