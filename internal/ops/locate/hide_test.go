package locate

import (
	"testing"

	"outbox-relay/sink"
)

func TestHideSubject(t *testing.T) {
	events := sink.Token{Literal: "events"}
	kind := sink.Token{Column: "event_type"}
	id := sink.Token{Column: "aggregate_id"}
	for _, c := range []struct {
		template      []sink.Token
		subject, want string
	}{
		{[]sink.Token{events, kind, id}, "events.placed.42", "events.placed.*"},
		{[]sink.Token{events, {Column: "tenant"}, kind}, "events.acme.placed", "events.*.placed"},
		{[]sink.Token{events, {Column: "aggregate_id", Rest: true}}, "events.a.b", "events.>"},
		{[]sink.Token{events, {Column: "event_type", Rest: true}}, "events.order.placed", "events.order.placed"},
		{[]sink.Token{{Column: "topic", Rest: true}}, "orders.7.placed", "orders.>"},
		{[]sink.Token{events, kind}, "events.7.placed", "events.>"}, // of an earlier template
		{[]sink.Token{events, kind, id}, "events.42.placed", "events.*.*"},
	} {
		if got := HideSubject(sink.MessageConfig{Subject: c.template}, c.subject, "42"); got != c.want {
			t.Errorf("%s by %v is %s, want %s", c.subject, c.template, got, c.want)
		}
	}
}
