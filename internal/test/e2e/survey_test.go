package e2e

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// A survey is slow when a server is in trouble, and then the next one matters most.
func TestSurveysContinueAfterAStall(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupServed(t)
	b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}, Discard: jetstream.DiscardNew, MaxMsgs: 10})
	var hasStalled atomic.Bool
	b.streaming("POSTGRES_URL=" + testenv.WireProxy(b, b.url, func(link *testenv.WireLink) {
		link.ToServer = func(m testenv.WireMessage) []testenv.WireMessage {
			if isFor("outbox-relay survey")(link, m) && bytes.Contains(m.Body, []byte("pg_replication_slots")) && !hasStalled.Swap(true) {
				_ = wait.For(t.Context(), 12*time.Second)
			}
			return []testenv.WireMessage{m}
		}
	}))
	b.requireStatus("published", b.insert(9))
	testenv.Eventually(t, "the stall", hasStalled.Load)
	testenv.Eventually(t, "the stalled survey's finding", func() bool { return b.isRaised(problem.StreamFilling) })

	b.must(b.stream().Purge(t.Context()))
	testenv.Eventually(t, "the next survey's finding", func() bool { return !b.isRaised(problem.StreamFilling) })
}
