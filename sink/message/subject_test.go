package message

import (
	"testing"

	"outbox-relay/sink/route"
)

func TestPatternOmitsTheAggregateID(t *testing.T) {
	byID := []Token{{Literal: "events"}, {Column: "aggregate_id"}, {Column: "event_type"}}
	byTopic := []Token{{Column: "event_type", Rest: true}}
	for _, c := range []struct {
		template            []Token
		id, eventType, want string
	}{
		{byID, "7", "paid", "events.*.paid"},
		{byID, "a.b", "a.b", "events.*.a=2Eb"},
		{byID, "", "paid", "events.*.paid"},
		{[]Token{{Literal: "events"}, {Column: "event_type"}}, "7", "7", "events.7"},
		{[]Token{{Literal: "events"}, {Column: "aggregate_id", Rest: true}}, "a.b", "paid", "events.*.*"},
		{byTopic, "7", "orders.7.paid", "orders.*.paid"},
		{byTopic, "1", "v.1.orders.1", "v.1.orders.*"},
		{byTopic, "7", "orders.77", "orders.77"},
		{byTopic, "a.b.c", "orders", "orders"},
		{byTopic, "", "orders.paid", "orders.paid"},
	} {
		e := sample()
		e.AggregateID = []byte(c.id)
		e.EventType = []byte(c.eventType)
		b := NewBuilder(Config{Subject: c.template})
		if err := b.Build(e, anyLimit); err != nil {
			t.Fatal(err)
		}
		subject := string(b.subject)
		if got := b.MakePattern(subject); got != c.want || !route.MatchesAny([]string{got}, subject) {
			t.Errorf("%s with the id %q has the pattern %s, want %s", subject, c.id, got, c.want)
		}
	}
}
