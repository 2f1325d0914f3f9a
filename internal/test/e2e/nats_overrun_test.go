package e2e

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func (b *bundle) editStream(edit func(*jetstream.StreamConfig)) {
	b.Helper()
	stream, err := b.js.Stream(b.Context(), "EVENTS")
	b.must(err)
	config := stream.CachedInfo().Config
	edit(&config)
	_, err = b.js.UpdateStream(b.Context(), config)
	b.must(err)
}

func TestSizeLimitThatIsAddedLaterMakesEventsWait(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupFresh(t)
	r := b.streaming()
	b.editStream(func(c *jetstream.StreamConfig) { c.MaxBytes = 5000 })
	ids := b.insert(50)
	r.WaitLog("is full")
	b.editStream(func(c *jetstream.StreamConfig) { c.MaxBytes = -1 })
	b.requireStream(ids)
}

// The consumer "behind" reads nothing, and "current" reads all. The filter of "other" matches only the newest message.
func TestConsumerBehindALimitGetsANotice(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, c := range map[string]struct {
		mode, limit string
		edit        func(*jetstream.StreamConfig)
	}{
		"lowered":            {"own", "size limit", func(c *jetstream.StreamConfig) { c.Discard, c.MaxBytes = jetstream.DiscardOld, 10_000 }},
		"rolling":            {"any", "limit of messages", func(c *jetstream.StreamConfig) { c.Discard, c.MaxMsgs = jetstream.DiscardOld, 20 }},
		"per subject":        {"own", "limit per subject", func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 20 }},
		"far away":           {"own", "", func(c *jetstream.StreamConfig) { c.Discard, c.MaxMsgs, c.MaxAge = jetstream.DiscardOld, 100, time.Hour }},
		"full after a purge": {"own", "", func(c *jetstream.StreamConfig) { c.MaxMsgs = 50 }},
		"just full":          {"own", "", func(c *jetstream.StreamConfig) { c.MaxMsgs = 51 }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			b.env = b.with("STREAM_MODE=" + c.mode)
			b.makeStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.*.*"}, Discard: jetstream.DiscardNew})
			b.createConsumer(jetstream.ConsumerConfig{Durable: "behind"})
			if name == "per subject" { // it needs the stream's oldest message, but its subject is far from the limit
				b.createConsumer(jetstream.ConsumerConfig{Durable: "quiet", FilterSubject: "events.quiet.*"})
			}
			b.createConsumer(jetstream.ConsumerConfig{Durable: "other", FilterSubject: "events.invoice.*"})
			current := b.createConsumer(jetstream.ConsumerConfig{Durable: "current"})
			b.streaming()
			b.requireStatus("published", slices.Concat(b.insertOf("quiet"), b.insert(49), b.insertOf("invoice")))
			batch, err := current.Fetch(50) // it is always busy with the last message
			b.must(err)
			for m := range batch.Messages() {
				b.must(m.DoubleAck(t.Context()))
			}
			if name == "full after a purge" {
				b.must(b.stream().Purge(t.Context(), jetstream.WithPurgeSequence(2)))
			}
			b.editStream(c.edit)
			if name == "lowered" { // older servers remove messages at that edit even with discard new, and end in this state
				b.editStream(func(c *jetstream.StreamConfig) { c.Discard = jetstream.DiscardNew })
			}

			status := b.startCommand("status")
			status.Wait(time.Minute)
			said := strings.Join(strings.Fields(status.Logs()), " ")
			wanted := 0
			if c.limit != "" {
				requireWords(t, said, "consumer behind may lose events: the stream's "+c.limit)
				wanted = 1
			}
			if strings.Count(said, "may lose events") != wanted {
				t.Errorf("status doesn't have %d notices: %s", wanted, said)
			}
		})
	}
}
