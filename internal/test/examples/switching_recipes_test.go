package examples

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// The SQL of docs/switching.md switches a poller that keeps a cursor, and computes subject, body and headers. Its cursor has passed
// row 4, which committed late.
func TestRecipesOfSwitching(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setupWithoutOutbox(t)
	s.exec(`create table outbox (id int primary key, event_type text not null default 'Placed', payload jsonb not null, created_at timestamptz not null)`)
	insert := func(first, last int, age string) {
		s.exec(`insert into outbox (id, payload, created_at)
			select n, jsonb_build_object('order', n), now() - $3::interval from generate_series($1::int, $2) n`, first, last, age)
	}
	messageOf := func(id int) *nats.Msg {
		return &nats.Msg{Subject: "shop.placed", Header: nats.Header{"Event-Type": {"com.shop.Placed"}},
			Data: fmt.Appendf(nil, `{"meta": {"id": %d}, "order": %[1]d}`, id)}
	}
	_, err := s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "SHOP", Subjects: []string{"shop.>"}})
	s.must(err)
	insert(1, 3, "1 day")
	insert(4, 6, "0 s")
	for _, id := range []int{1, 2, 3, 5} {
		_, err := s.js.PublishMsg(t.Context(), messageOf(id))
		s.must(err)
	}

	cursor := manualSQL(t, "switching.md", "## A poller with a cursor")
	for _, script := range append(manualSQL(t, "switching.md", "## Everything else is SQL"), cursor[0]) {
		s.runScript(script)
	}
	env := s.install()
	s.runScript(cursor[1], "-v", "cursor=5")
	insert(7, 7, "0 s")
	s.relay(env).WaitLog("msg=streaming")
	insert(8, 8, "0 s")

	ids := []int{1, 2, 3, 5, 4, 5, 6, 7, 8}
	for i, got := range s.messages("SHOP", len(ids)) {
		want := messageOf(ids[i])
		if got.Subject() != want.Subject || !bytes.Equal(got.Data(), want.Data) || !slices.Equal(got.Headers()["Event-Type"], want.Header["Event-Type"]) {
			t.Errorf("message %d is %s on %s with %v, want %s", i+1, got.Data(), got.Subject(), got.Headers(), want.Data)
		}
	}
}
