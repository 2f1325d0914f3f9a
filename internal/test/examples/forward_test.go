package examples

import (
	"cmp"
	"context"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// forward publishes an event on another subject.
func forward(ctx context.Context, js jetstream.JetStream, msg jetstream.Msg, subject string) error {
	event := nats.NewMsg(subject)
	event.Data = msg.Data()
	for name, values := range msg.Headers() {
		if !strings.HasPrefix(name, "Nats-") {
			event.Header[name] = values
		}
	}
	id := msg.Headers().Get("Outbox-Origin-Id") + "/" + cmp.Or(msg.Headers().Get("Nats-Msg-Id"), msg.Headers().Get("Outbox-Id"))
	_, err := js.PublishMsg(ctx, event, jetstream.WithMsgID(id))
	return err
}

// An event as it comes is refused by another stream. The function that docs/consumer-recipes.md shows forwards it,
// also when the consumer gets it twice.
func TestForwardedEvents(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setupNoStream(t)
	_, err := s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "PARTNER", Subjects: []string{"partner.>"}})
	s.must(err)
	s.publishTo(s.nats.URL(), nil)
	s.insert(3)
	for _, msg := range s.messages("EVENTS", 3)[1:] {
		if _, err := s.js.PublishMsg(t.Context(), &nats.Msg{Subject: "partner.order", Header: msg.Headers(), Data: msg.Data()}); err == nil {
			t.Error("with all its headers it was stored: docs/consumer-recipes.md is out of date")
		}
		s.must(forward(t.Context(), s.js, msg, "partner.order"))
		s.must(forward(t.Context(), s.js, msg, "partner.order"))
	}
	got := s.messages("PARTNER", 2)
	if last := got[1]; string(last.Data()) != "3" || last.Headers().Get("ce-type") != "placed" {
		t.Errorf("the last one is %s %v", last.Data(), last.Headers())
	}
	twin := s.messages("EVENTS", 3)[2] // the same id from another outbox
	twin.Headers().Set("Outbox-Origin-Id", "0badcafe")
	s.must(forward(t.Context(), s.js, twin, "partner.order"))
	requireEvents(t, s.js, "PARTNER", 3)
}
