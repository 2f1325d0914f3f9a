package sink

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func TestSharedSubject(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ patterns, subjects, want string }{
		{"events.*.*", "events.*.*", ""},
		{"events.*.*", "events.>", ""},
		{"events.*.*", "*.*.*", ""},
		{"events.*.>", "events.>", ""},
		{"events.*.*", "events.> audit.> logs", "audit.>"},
		{"events.*.*", "events.*.* events.*", "events.*"},
		{"events.*.*", "events.*.* events.*.*.>", "events.*.*.>"},
		{"events.>", "events.> events", "events"},
		{"events.eu.*", "events.eu.* *.us.*", "*.us.*"},
		{"orders.> billing.*", "billing.* orders.>", ""},
		{"orders.> billing.*", "orders.> billing.> audit.login", "audit.login"},
		// An empty pattern list means that each row supplies its own subject. The relay could then use any of the stream's subjects.
		{"", "orders.> billing.>", ""},
	} {
		owner := StreamConfig{Subjects: c.patterns}
		subjects := strings.Fields(c.subjects)
		if got := owner.sharedSubject(subjects); got != c.want {
			t.Errorf("%q in a stream with %q: got %q, want %q", c.patterns, c.subjects, got, c.want)
		}
		owner.Exclusive = true
		if owner.sharedSubject(subjects) != "" {
			t.Errorf("an exclusive stream with %q is shared", c.subjects)
		}
	}
}

func TestChainFollowsEditedSubjects(t *testing.T) {
	t.Parallel()
	client := connectTo(t, chainConfig(testenv.NATS(t, testenv.NATSOptions{}).URL(), 1))
	stream, err := client.OpenStream(t.Context(), client.config.Stream)
	requireNoError(t, err)
	chain := client.NewChain(Origin{Stream: stream, Message: client.config.Message, LookEvery: 10 * time.Millisecond}, indifferent{}, blindInspector{})
	var running sync.WaitGroup
	running.Go(func() { _ = chain.Run(t.Context()) })
	t.Cleanup(running.Wait)

	edit := func(want string, subjects ...string) {
		t.Helper()
		_, err := client.js.UpdateStream(t.Context(), jetstream.StreamConfig{Name: stream.Name, Subjects: subjects})
		requireNoError(t, err)
		testenv.Eventually(t, "the chain to see the subjects", func() bool { return chain.SharedSubject() == want })
	}
	edit("audit.>", "events.>", "audit.>")
	edit("", "events.>")
}
