package locate

import (
	"testing"

	"outbox-relay/sink/message"
)

func TestHideSubject(t *testing.T) {
	events := message.Token{Literal: "events"}
	kind := message.Token{Column: "event_type"}
	id := message.Token{Column: "aggregate_id"}
	for _, c := range []struct {
		template      []message.Token
		subject, want string
	}{
		{[]message.Token{events, kind, id}, "events.placed.42", "events.placed.*"},
		{[]message.Token{events, {Column: "tenant"}, kind}, "events.acme.placed", "events.*.placed"},
		{[]message.Token{events, {Column: "aggregate_id", Rest: true}}, "events.a.b", "events.>"},
		{[]message.Token{events, {Column: "event_type", Rest: true}}, "events.order.placed", "events.order.placed"},
		{[]message.Token{{Column: "topic", Rest: true}}, "orders.7.placed", "orders.>"},
		{[]message.Token{events, kind}, "events.7.placed", "events.>"}, // of an earlier template
		{[]message.Token{events, kind, id}, "events.42.placed", "events.*.*"},
	} {
		if got := HideSubject(message.Config{Subject: c.template}, c.subject, "42"); got != c.want {
			t.Errorf("%s by %v is %s, want %s", c.subject, c.template, got, c.want)
		}
	}
}
