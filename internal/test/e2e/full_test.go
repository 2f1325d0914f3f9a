package e2e

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// The log and status give the same advice for a full stream, and following it lets the relay continue.
func TestFullStreamAdvice(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const (
		acksHelp = "have the consumers acknowledge"
		acksDont = "Acks free no space"
	)
	for name, c := range map[string]struct {
		config jetstream.StreamConfig
		advice string
	}{
		"messages":   {jetstream.StreamConfig{MaxMsgs: 6}, acksDont},
		"bytes":      {jetstream.StreamConfig{MaxBytes: 1 << 20}, acksDont},
		"work queue": {jetstream.StreamConfig{MaxMsgs: 6, Retention: jetstream.WorkQueuePolicy}, acksHelp},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			c.config.Name = "EVENTS"
			c.config.Subjects = []string{"events.>"}
			c.config.Discard = jetstream.DiscardNew
			b.makeStream(c.config)
			r := b.streaming()
			events := int(max(c.config.MaxMsgs+2, c.config.MaxBytes/4000))
			b.insertPadded(events)
			r.WaitLog(c.advice)
			remedy := b.remedyFor("is full")
			if !strings.Contains(remedy, c.advice) || !strings.Contains(r.Logs(), remedy) {
				t.Fatalf("status advises %q, and the log:\n%s", remedy, r.Logs())
			}
			if c.advice == acksHelp {
				consumer, err := b.stream().CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "worker"})
				b.must(err)
				consuming, err := consumer.Consume(func(m jetstream.Msg) { _ = m.Ack() })
				b.must(err)
				defer consuming.Stop()
			} else {
				testenv.Shell(t, b.nats.URL(), regexp.MustCompile("`(nats stream edit .*?)`").FindStringSubmatch(remedy)[1])
			}
			testenv.Eventually(t, "all events", func() bool { return b.last() == uint64(events) })
		})
	}
}

// The stream has no limit of its own.
func TestFullStorageAdvice(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for _, limit := range []string{"the account's", "the server's"} {
		t.Run(limit, func(t *testing.T) {
			t.Parallel()
			b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{Edit: func(o *server.Options) {
				if limit == "the server's" {
					o.JetStreamMaxStore = 1 << 20
				}
			}})
			b.migrate()
			b.env = b.with("NATS_USER=", "NATS_PASSWORD=")
			if limit == "the account's" {
				b.must(b.nats.Server().GlobalAccount().UpdateJetStreamLimits(map[string]server.JetStreamAccountLimits{"": {MaxMemory: -1, MaxStore: 1 << 20}}))
			}
			r := testenv.StartRelay(t, b.env)
			r.WaitLog("msg=streaming")
			b.insertPadded(260)
			r.WaitLog("raise " + limit + " storage limit")
			if limit == "the account's" && !strings.Contains(r.Logs(), b.remedyFor("is full")) {
				t.Errorf("status gives other advice than the log:\n%s", r.Logs())
			}
			b.must(b.stream().Purge(t.Context()))
			testenv.Eventually(t, "all events", func() bool { return b.last() == 260 })
		})
	}
}

// insertPadded inserts n events of more than 4,000 bytes.
func (b *bundle) insertPadded(n int) {
	b.Helper()
	b.exec(`insert into events (aggregate_type, event_type, payload) select 'order', 'placed', to_jsonb(repeat('x', 4000)) from generate_series(1, $1)`, n)
}

// remedyFor returns the remedy that status gives for the problem with this text.
func (b *bundle) remedyFor(what string) string {
	b.Helper()
	var status struct {
		Problems []struct{ What, Remedy string }
	}
	out := guest{bundle: b}.expect(0, "", "status --json")
	b.must(json.Unmarshal([]byte(out), &status))
	for _, p := range status.Problems {
		if strings.Contains(p.What, what) {
			return p.Remedy
		}
	}
	b.Fatalf("status has no problem with %q:\n%s", what, out)
	return ""
}
