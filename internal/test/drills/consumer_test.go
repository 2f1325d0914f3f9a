package drills

import (
	"context"
	"encoding/json"
	"errors"
	"os"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// durableName is the consumer of examples/testdata/recorder, which runs the inbox's library in Go.
const durableName = "recorder"

// createInbox creates the consumer's database, on a server that no disaster touches.
func (d *drill) createInbox() {
	tables, err := os.ReadFile("../../../inbox/inbox.sql")
	d.must(err)
	d.inbox, err = pgx.Connect(d.Context(), testenv.Database(d, testenv.Postgres(d)))
	d.must(err)
	d.Cleanup(func() { _ = d.inbox.Close(context.Background()) })
	_, err = d.inbox.Exec(d.Context(), string(tables)+`create table effects (payload jsonb)`)
	d.must(err)
}

// openConsumedStream returns the mirror if there is one, since a work queue can't feed both a mirror and a consumer.
func (d *drill) openConsumedStream() jetstream.Stream {
	name := "EVENTS"
	if d.has("mirror", "lagging-mirror") {
		name = "COPY"
	}
	stream, err := d.js.Stream(d.Context(), name)
	d.must(err)
	return stream
}

// recreateConsumer starts the consumer at the beginning of its stream.
func (d *drill) recreateConsumer() {
	stream := d.openConsumedStream()
	err := stream.DeleteConsumer(d.Context(), durableName)
	if !errors.Is(err, jetstream.ErrConsumerNotFound) {
		d.must(err)
	}
	_, err = stream.CreateConsumer(d.Context(), jetstream.ConsumerConfig{Durable: durableName})
	d.must(err)
	for _, e := range d.events {
		e.deliveries = 0
	}
}

// consume notes the messages that wait for the consumer, and then runs the inbox until it has handled them. The relay must be idle.
func (d *drill) consume() {
	stream := d.openConsumedStream()
	consumer, err := stream.Consumer(d.Context(), durableName)
	d.must(err)
	for sequence := consumer.CachedInfo().AckFloor.Stream + 1; sequence <= stream.CachedInfo().State.LastSeq; sequence++ {
		m, err := stream.GetMsg(d.Context(), sequence)
		if !errors.Is(err, jetstream.ErrMsgNotFound) {
			d.must(err)
			d.noteDelivery(m)
		}
	}
	service := testenv.StartBinary(d, testenv.ExampleBinary(d, "testdata/recorder"),
		map[string]string{"DATABASE_URL": d.inbox.Config().ConnString(), "NATS_URL": d.nats.URL(), "STREAM": stream.CachedInfo().Config.Name,
			"BATCH": "10"})
	service.WaitLog("consuming")
	testenv.Eventually(d, "the consumer to catch up", func() bool {
		info, err := consumer.Info(d.Context())
		d.must(err)
		return info.NumPending == 0 && info.NumAckPending == 0
	})
	service.Terminate()
}

func (d *drill) noteDelivery(m *jetstream.RawStreamMsg) {
	var payload struct{ N int }
	d.must(json.Unmarshal(m.Data, &payload))
	e := d.events[payload.N]
	e.id = m.Header.Get("ce-source") + " " + m.Header.Get("ce-id")
	e.allDeliveries++
	if m.Header.Get("Outbox-Replay") == "" {
		e.deliveries++
	}
}

// judgeEffects requires exactly one effect of each event that was delivered, and none of any other. It excuses nothing.
func (d *drill) judgeEffects(outcomes *tally) {
	for n, e := range d.events {
		var effects int
		d.must(d.inbox.QueryRow(d.Context(), `select count(*) from effects where (payload->'n')::int = $1`, n).Scan(&effects))
		switch {
		case effects != min(e.allDeliveries, 1):
			d.Errorf("event %d has had %d deliveries and %d effects", n, e.allDeliveries, effects)
		case e.allDeliveries > 1:
			outcomes.add("the inbox: one effect of several deliveries")
		case e.allDeliveries == 1:
			outcomes.add("the inbox: one effect of one delivery")
		}
	}
}
