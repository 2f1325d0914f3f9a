package e2e

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	cejetstream "github.com/cloudevents/sdk-go/protocol/nats_jetstream/v2"
	"github.com/cloudevents/sdk-go/v2/binding"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv"
)

// insertWithHeaders inserts an event, waits for its outcome, and returns its status.
func (b *bundle) insertWithHeaders(payload, headers string) string {
	b.Helper()
	b.exec(`insert into events (payload, headers) values ($1, $2::text::jsonb)`, payload, headers)
	b.awaitNonePending()
	return b.text(`select status from events order by id desc limit 1`)
}

// The relay reports, or parks, exactly the events that the CloudEvents SDK refuses.
func TestCloudEventsSDKReadsEvents(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const refused = ""
	types := map[string]string{ // as the SDK reads them, by the row's headers
		`{}`: "application/json",
		`{"ce-tenant": "a", "ce-Region": "b", "ce-dataschema": "urn:order"}`: "application/json",
		`{"Content-Type": "text/plain"}`:                                     "text/plain",
		`{"content-type": "text/plain; charset=\"utf-8\""}`:                  "text/plain",
		`{"ce-datacontenttype": "text/plain; charset=utf-8"}`:                "text/plain",
		`{"ce-tenant_id": "a"}`:                                              refused,
		`{"ce-correlation-id": "a"}`:                                         refused,
		`{"ce-dataschema": "/order.json"}`:                                   refused,
		`{"content-type": "plain text"}`:                                     refused,
	}
	b := setupSerial(t, testenv.Postgres(t))
	b.serveMetrics()
	r := b.streaming()
	for headers, want := range types {
		before := b.metric("outbox_relay_events_unreadable_total")
		b.insertWithHeaders("1", headers)
		m, err := b.stream().GetMsg(t.Context(), b.last())
		b.must(err)
		got := refused
		if e, err := binding.ToEvent(t.Context(), cejetstream.NewMessage(&nats.Msg{Header: m.Header, Data: m.Data})); err == nil && e.Validate() == nil {
			got = e.DataMediaType()
		}
		if reported := b.metric("outbox_relay_events_unreadable_total") > before; got != want || reported != (want == refused) {
			t.Errorf("%s: the SDK reads the type %q, want %q; reported: %t", headers, got, want, reported)
		}
	}
	r.WaitLog("OUTBOX_ON_UNREADABLE_HEADER=park")
	requireLeaves(t, r)
	b.streaming("ON_UNREADABLE_HEADER=park")
	for headers, want := range types {
		if status := b.insertWithHeaders("1", headers); (status == "failed") != (want == refused) {
			t.Errorf("%s: the event is %s", headers, status)
		}
	}
}

// A consumer that takes one message at a time gets every event that isn't parked.
func TestHeadersThatLoseEventsAreParked(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.Postgres(t))
	stream, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}, AllowMsgTTL: true})
	b.must(err)
	consumer, err := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "ordered", MaxAckPending: 1})
	b.must(err)
	b.streaming()
	for _, c := range []struct{ payload, headers, want string }{
		{"", `{"Status": "shipped"}`, "failed"},
		{"", `{"Status": 404}`, "failed"},
		{"1", `{"Status": "shipped"}`, "published"},
		{"", `{"status": "shipped", "Description": "x", "KV-Operation": "PURGE", "X-Nats-Rollup": "all"}`, "published"},
		{"1", `{"Nats-TTL": "2500000h"}`, "failed"},
		{"1", `{"Nats-TTL": "1700000h"}`, "published"},
	} {
		if got := b.insertWithHeaders(c.payload, c.headers); got != c.want {
			t.Fatalf("%s: the event is %s, want %s", c.headers, got, c.want)
		}
		if c.want == "published" {
			msg, err := consumer.Next()
			b.must(err)
			b.must(msg.Ack())
		}
	}
	_, err = b.js.PublishMsg(t.Context(), &nats.Msg{Subject: "events.proof", Header: nats.Header{"Nats-TTL": {"2500000h"}}})
	b.must(err)
	testenv.Eventually(t, "the server to lose a message with such a lifetime", func() bool { return b.stream().CachedInfo().State.Msgs == 3 })
}

func TestCoreSubscriberReplies(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	_, err := b.js.Conn().Subscribe("events.>", func(m *nats.Msg) {
		for _, reply := range []string{"+ACK", "", `{"ok": true}`} {
			_ = m.Respond([]byte(reply))
		}
	})
	b.must(err)
	r := b.streaming()
	ids := b.insert(50)
	b.requireStream(ids)
	r.WaitLog("a core NATS subscriber replies")
	b.requirePassedCheck("may_publish", "on events.*.*")
	if strings.Contains(r.Logs(), "invalid character") {
		t.Error("a reply interrupted publishing")
	}
}

func TestPublisherOnTheRelaysSubjectsStarvesNothing(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming()
	var flooding sync.WaitGroup
	t.Cleanup(flooding.Wait)
	flooding.Go(func() {
		for wait.For(t.Context(), 10*time.Millisecond) == nil {
			_ = b.js.Conn().Publish("events.user.seen", nil)
		}
	})
	testenv.Eventually(t, "the other publisher", func() bool { return b.last() > 0 })
	ids := b.insert(10)
	b.requireStatus("published", ids)
	var stored []string
	for _, m := range b.messages() {
		if m.id != "" {
			stored = append(stored, m.id)
		}
	}
	if !slices.Equal(stored, ids) {
		t.Errorf("the stream has %v, want %v", stored, ids)
	}
	r.WaitLog("stream contains messages from other publishers")
}
