package sink_test

import (
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink"
)

func TestSeveralServersInOneEntry(t *testing.T) {
	t.Parallel()
	running := testenv.NATS(t, testenv.NATSOptions{})
	stopped := testenv.NATS(t, testenv.NATSOptions{})
	stopped.Stop()
	for _, separator := range []string{",", ", "} {
		if _, err := connect(t, stopped.URL()+separator+running.URL()+separator, sink.TLS{}); err != nil {
			t.Fatalf("separated by %q: %v", separator, err)
		}
		secured := strings.Replace(running.URL(), "nats", "tls", 1)
		requireRefusal(t, secured+separator+secured, sink.TLS{}, "set up TLS on the server")
	}
}
