package examples

import (
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// An ORM saves each row and then fills it in. The relay takes over from a poller that was stopped between publishing and
// marking, and the stream has each row once, as it was committed.
func TestSwitchingFromAPollerUnderAnORM(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const (
		marked   = 50
		unmarked = 20
		waiting  = 30
		streamed = 200
	)
	s := setupWithoutOutbox(t)
	s.exec(`create table outbox (id bigint generated always as identity primary key, topic text not null, payload jsonb not null, processed_at timestamptz);
		create index on outbox (id) where processed_at is null`)
	application := build(s, "testdata/saveandupdate")
	write := func(events int) {
		t.Helper()
		writer := testenv.StartBinary(s, application, map[string]string{"DATABASE_URL": s.url}, fmt.Sprint(events))
		if code := writer.Wait(patience); code != 0 {
			t.Fatalf("the application: exit code %d", code)
		}
	}
	payloadOf := func(id int) string { return fmt.Sprintf(`{"event": %d}`, id) }

	poller := s.startPoller()
	write(marked)
	testenv.Eventually(t, "the poller to mark its rows", func() bool { return s.count(`select count(processed_at) from outbox`) == marked })
	env := s.initialize("OUTBOX_STREAM=ORDERS", "OUTBOX_SUBJECT={topic>}")
	s.command(env, "migrate")
	poller.end()
	write(unmarked + waiting)
	for id := marked + 1; id <= marked+unmarked; id++ { // the poller's last batch
		_, err := s.js.Publish(t.Context(), "orders.placed", []byte(payloadOf(id)), jetstream.WithMsgID(fmt.Sprint(id)))
		s.must(err)
	}

	s.relay(env).WaitLog("msg=streaming")
	write(streamed)
	s.command(env, "wait")
	s.require(0, `select count(*) from outbox where processed_at is null`)
	s.require(0, `select count(*) from outbox_relay.outbox_relay_failures`)
	for i, msg := range s.messages("ORDERS", marked+unmarked+waiting+streamed) {
		if id := msg.Headers().Get("Nats-Msg-Id"); id != fmt.Sprint(i+1) || string(msg.Data()) != payloadOf(i+1) {
			t.Fatalf("message %d is event %s with the payload %s", i+1, id, msg.Data())
		}
	}
}
