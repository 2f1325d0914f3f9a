package sink

import (
	"context"
	"strings"
	"testing"

	"outbox-relay/internal/event"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/window"
)

// refusals takes the reasons for which events are rejected.
type refusals struct {
	indifferent
	reasons chan string
}

func (r refusals) Rejected(_ context.Context, _ uint64, _ *event.Event, reason string) error {
	r.reasons <- reason
	return nil
}

// The server takes messages of 64 MiB, and its file store none of 32 MiB: it says so with the code of a full
// stream.
func TestMessageTooLargeForAFile(t *testing.T) {
	t.Parallel()
	server := testenv.NATS(t, testenv.NATSOptions{MaxPayload: 64 << 20})
	refused := refusals{reasons: make(chan string, 1)}
	chain, stop := runChain(t, connectTo(t, chainConfig(server.URL(), 1)), window.InTransit{}, refused)
	e := sample()
	e.Payload = make([]byte, 33<<20)
	if err := chain.Publish(t.Context(), 0, e); err != nil {
		t.Fatal(err)
	}
	publishNumbered(t, chain, 1, 2)
	if reason := <-refused.reasons; !strings.Contains(reason, "large") {
		t.Error(reason)
	}
	if err := chain.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := stop(); err != context.Canceled {
		t.Error(err)
	}
}
