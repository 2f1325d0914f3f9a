package e2e

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// identifyLeafLink returns the id of the hub's connection to its leaf node, which changes when that is cut.
func (b *bundle) identifyLeafLink() uint64 {
	b.Helper()
	links, err := b.nats.Server().Leafz(nil)
	b.must(err)
	if len(links.Leafs) != 1 {
		b.Fatal("the leaf node's link is cut")
	}
	return links.Leafs[0].ID
}

// In base64, the event's message would exceed max_payload.
func TestNoReadCutsALeafNodesLink(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, c := range map[string]struct {
		mode         string
		allowsDirect bool
	}{
		"own":             {"own", true},
		"own, not direct": {"own", false},
		"any, not direct": {"any", false},
	} {
		t.Run(name, func(t *testing.T) {
			b, _ := setupTopology(t, topologies["leaf with a domain"])
			b.env = b.with("STREAM_MODE=" + c.mode)
			b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}, AllowDirect: c.allowsDirect})
			b.declareWorker("EVENTS", "")
			link := b.identifyLeafLink()

			r := b.streaming()
			ids := []string{b.insertRow(`null`, `to_jsonb(repeat('x', 900000))`)}
			b.requireStatus("published", ids)
			release := b.holdRecording()
			ids = append(ids, b.insertRow(`null`, `to_jsonb(repeat('y', 900000))`))
			b.awaitMessages(r, 2)
			r.Kill()
			release()
			b.streaming()
			b.requireStatus("published", ids)
			b.requireStream(ids)

			testenv.Eventually(t, "the consumer's lag", func() bool { return strings.Contains(b.get("/metrics"), "outbox_relay_consumer_lag_seconds{") })
			requireWords(t, b.runToEnd(0, "show", ids[1]), "sequence 2")
			b.runToEnd(0, "status")
			b.runToEnd(0, "doctor")
			if c.mode == "own" {
				b.runToEnd(0, "verify")
			}
			if b.identifyLeafLink() != link {
				t.Error("an answer has cut the link")
			}
		})
	}
}
