package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/test/testenv"
)

func TestShow(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.streaming()
	ids := b.insert(5)
	parked := b.reject(1)
	b.requireStatus("failed", parked)
	_, err := b.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "billing", FilterSubject: "events.invoice.>"})
	b.must(err)
	email, err := b.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "email", FilterSubject: "events.*.created", AckWait: time.Hour})
	b.must(err)
	first, err := email.Next()
	b.must(err)
	b.must(first.DoubleAck(t.Context()))
	_, err = email.Next()
	b.must(err)
	b.exec(`delete from events where id = $1`, ids[2])
	b.exec(`update events set aggregate_id = E'42\x1b' where id = $1`, ids[4])

	requireWords(t, b.output("show", ids[0]), "published, in public.events", `{"n": 1}`, "sequence 1 of", "events.order.created", "ce-id: "+ids[0], "json\nconsumer    email: acknowledged\n\n")
	requireWords(t, b.output("show", `%22public%22.%22events%22:`+ids[1]+":run-1"), "published, in", "email: delivered")
	requireWords(t, b.output("show", ids[2]), "none found", "sequence 3 of")
	requireWords(t, b.output("show", parked[0]), "parked, in", "reason ")
	byAggregate := b.output("show", "--aggregate-id", "42\x1b")
	requireWords(t, byAggregate, ids[4], "email: waiting behind at most 3 messages")
	b.requireNoControls(byAggregate)
	requireWords(t, b.output("status"), "2 durable", "email: 3 pending, 1 unacknowledged, 0 redelivered")
	b.must(b.stream().Purge(t.Context()))
	requireWords(t, b.runToEnd(0, "show", ids[0]), "not located")
}

func TestManyConsumers(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.streaming()
	b.requireStream(b.insert(1))
	for i := range 300 {
		config := jetstream.ConsumerConfig{Durable: fmt.Sprintf("c%03d", i), MemoryStorage: true}
		if i < 299 {
			config.DeliverPolicy = jetstream.DeliverNewPolicy
		}
		_, err := b.js.CreateConsumer(t.Context(), "EVENTS", config)
		b.must(err)
	}
	var status ops.Status
	b.runForJSON(0, &status, "status")
	if c := status.Consumers; c.Count != 300 || !c.Exact || len(c.Durable) != 100 || c.Durable[0].Name != "c299" {
		t.Errorf("the consumers are %+v", c)
	}
}

// Random ids don't show which rows are new. The search still finds them, and not a row from the table's beginning.
func TestConsumerBehindManyBusierOnesIsJudged(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.streaming()
	b.requireStream(b.insert(2))
	for i := range 150 {
		b.createConsumer(jetstream.ConsumerConfig{Durable: fmt.Sprint("busy", i), MemoryStorage: true})
	}
	b.editStream(func(c *jetstream.StreamConfig) { c.Subjects = append(c.Subjects, "old.>") })
	b.createConsumer(jetstream.ConsumerConfig{Durable: "unmatched", MemoryStorage: true, FilterSubject: "old.>"})
	b.requireProblem("consumer_unmatched", "consumer unmatched")
}

func TestShowAggregateSearchesTheEndOfALargeTable(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for _, partitions := range []int{0, 5} {
		g := setupGuest(t, scale{rows: 50_000, partitions: partitions}.createSQL(), scaledVariables...)
		g.migrate()
		g.exec(`update box set about = 'sought' where made = (select min(made) from box)`)
		oldest := g.text(`select id::text from box where about = 'sought'`)
		newest := g.text(`insert into box (about) values ('sought') returning id::text`)
		said := g.expect(0, newest, "show --aggregate-id sought")
		if strings.Contains(said, oldest) || !strings.Contains(said, "its last 4000 pages") {
			t.Errorf("with %d partitions, show says:\n%s", partitions, said)
		}
		g.exec(`create index on box (made)`)
		requireWords(t, g.expect(0, oldest, "show --aggregate-id sought"), newest, "its newest 100000 rows")
	}
}

func TestShowCutsALargePayload(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.streaming()
	payload := strings.Repeat("€", 100_000)
	id := b.traced(`{"note": "`+strings.Repeat("x", 20_000)+`"}`, payload)
	b.requireStatus("published", []string{id})
	if text := b.runToEnd(0, "show", id); len(text) > 8<<10 || !strings.Contains(text, "€... (cut: --json prints all 293 KiB)") {
		t.Errorf("show prints %d bytes: %.9000s", len(text), text)
	}
	requireWords(t, b.runToEnd(0, "show", "--json", id), payload)
}
