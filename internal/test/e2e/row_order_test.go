package e2e

// This file tests the order of events that are published from the table.

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/test/testenv"
)

// loadIDs loads rows whose ids differ in the last two characters, and returns the ids in the order of their bytes.
func (b *bundle) loadIDs(status string) (ids []string) {
	b.Helper()
	const alphabet = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
	for _, first := range alphabet {
		for _, second := range alphabet {
			ids = append(ids, "event_01MBJZBWA0TBAT5RFE3T0XFV"+string(first)+string(second))
		}
	}
	b.exec(`alter table events disable trigger on_events_create`)
	b.exec(`insert into events (id, status, aggregate_type, event_type, payload, created_at, failed_attempts, retried_attempts)
		select unnest($1::text[]), $2, 'order', 'paid', '{}', now(), 0, 0`, ids, status)
	b.exec(`alter table events enable trigger on_events_create`)
	return ids
}

// requireRowOrder waits for the messages of these rows, in this order.
func (b *bundle) requireRowOrder(want []string) {
	b.Helper()
	testenv.Eventually(b, "all messages", func() bool { return b.last() >= uint64(len(want)) })
	var got []string
	for _, m := range b.messages() {
		id, _ := sweep.RowID(m.Header.Get("ce-id"))
		got = append(got, id)
	}
	if diff := firstDifference(got, want); diff != "" {
		b.Fatal(diff)
	}
}

func TestBuiltInIDsSortByTheirBytes(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, language := range []string{"et", "da", "cs"} {
		t.Run(language, func(t *testing.T) {
			if language != "et" {
				testenv.Full(t)
			}
			t.Parallel()
			cluster := testenv.Postgres(t)
			b := setupDatabase(t, cluster, testenv.LocalizedDatabase(t, cluster, language), testenv.NATSOptions{})
			b.runToEnd(0, "migrate")
			b.grant()
			ids := b.loadIDs("pending")
			b.streaming()
			b.requireRowOrder(ids)
			b.awaitNonePending()

			b.runToEnd(0, "replay", "--from", "1h", "--yes")
			b.requireRowOrder(slices.Repeat(ids, 2))
		})
	}
}

func TestRetriedIDsSortByTheirBytes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	cluster := testenv.Postgres(t)
	b := setupDatabase(t, cluster, testenv.LocalizedDatabase(t, cluster, "et"), testenv.NATSOptions{})
	b.runToEnd(0, "migrate")
	b.grant()
	ids := b.loadIDs("failed")
	b.exec(`update events set failed_at = now()`)
	b.streaming()
	b.runToEnd(0, "retry", "--all")
	b.requireRowOrder(ids)
}

func TestMissedRowsWaitForOlderEventsInTheSlot(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "STREAM_MODE=own")
	t.Parallel()
	for _, variable := range []string{"STREAM_MODE=own", "STREAM_MODE=any", "AFTER_PUBLISH=delete", "FOLLOW=rows"} {
		t.Run(variable, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			if variable == "STREAM_MODE=any" {
				b.useAnyStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
			}
			r := b.streaming(variable)
			ids := b.insert(2)
			b.awaitNonePending()
			r.Terminate()

			ids = slices.Concat(ids, b.insert(2), b.insert(1))
			b.exec(`alter publication outbox_relay drop table events`)
			ids = append(ids, b.insert(2)...)
			b.env = b.with(variable)
			b.runToEnd(0, "migrate")
			ids = append(ids, b.insert(2)...)
			b.start()
			b.requireRowOrder(ids)
		})
	}
}
