package e2e

import (
	"bytes"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// adopt moves an empty stream past the lost messages, and then records their loss. A halted relay must not resume in between.
func TestHaltedRelayWaitsUntilAdoptEnds(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupWithEmptiedStream(t)
	b.start("ON_FATAL=wait").WaitLog("halted; retrying")
	later := b.insert(2)

	adopt, resume := startStalledAdopt(b, func(testenv.WireMessage) bool { return b.last() > 0 })
	testenv.Eventually(t, "the relay to publish, or to wait for adopt", func() bool {
		return b.last() > 3 || b.count(`select count(*) from pg_stat_activity where datname = current_database() and wait_event = 'transactionid'`) > 0
	})
	resume()
	if code := adopt.Wait(time.Minute); code != 0 {
		t.Fatalf("adopt ends with %d, want 0", code)
	}
	b.requireStatus("published", later)
	requireWords(t, b.runToEnd(1, "verify"), " 3  missing")
}

// A newly started relay claims the checkpoint before it checks the stream, so it interrupts adopt.
func TestAdoptNamesRelayThatStartsMeanwhile(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupWithEmptiedStream(t)

	adopt, resume := startStalledAdopt(b, func(m testenv.WireMessage) bool { return bytes.Contains(m.Body, []byte(`"loss_announced":true`)) })
	b.runToEnd(1, "run")
	resume()
	if code := adopt.Wait(time.Minute); code != 1 {
		t.Fatalf("adopt ends with %d, want 1", code)
	}
	requireWords(t, adopt.Logs(), "a relay has started", "run this command again")
	b.awaitFreeSlot()
	requireWords(t, b.adopt(0, b.with(), "--stream-lost"), "Done.")
	requireWords(t, b.runToEnd(1, "verify"), " 3  missing")
}

// setupWithDeletedStream publishes three events, stops the relay, and deletes the stream.
func setupWithDeletedStream(t *testing.T) *bundle {
	b := setupFresh(t)
	r := b.streaming()
	b.requireStatus("published", b.insert(3))
	requireLeaves(t, r)
	b.awaitFreeSlot()
	b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
	return b
}

// setupWithEmptiedStream is setupWithDeletedStream, and then creates an empty stream.
func setupWithEmptiedStream(t *testing.T) *bundle {
	b := setupWithDeletedStream(t)
	b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}})
	return b
}

// startStalledAdopt starts `adopt --stream-lost`, and returns once that sends Postgres a message for which shouldStall is true.
// That message is held back until resume is called.
func startStalledAdopt(b *bundle, shouldStall func(testenv.WireMessage) bool) (adopt *testenv.Relay, resume func()) {
	stalled := make(chan struct{})
	resumed := make(chan struct{})
	reportStall := sync.OnceFunc(func() { close(stalled) })
	url := testenv.WireProxy(b, b.url, func(link *testenv.WireLink) {
		link.ToServer = func(m testenv.WireMessage) []testenv.WireMessage {
			if shouldStall(m) {
				reportStall()
				<-resumed
			}
			return []testenv.WireMessage{m}
		}
	})
	resume = sync.OnceFunc(func() { close(resumed) })
	b.Cleanup(resume)

	adopt = b.startAdopt(b.with("POSTGRES_URL="+url), "--stream-lost")
	select {
	case <-stalled:
	case <-time.After(3 * time.Minute):
		b.Fatal("adopt sent no message to hold back")
	}
	return adopt, resume
}
