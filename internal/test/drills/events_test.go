package drills

import (
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// event is what the drill knows of one event.
type event struct {
	isEmitted     bool
	predatesRelay bool
	// isUndone is true if the restored database is older than the event, and isLostByNATS if the restored stream lacks its message.
	isUndone     bool
	isLostByNATS bool
	// id is the id by which an inbox knows the event. It is empty until the consumer has got the event.
	id string
	// deliveries counts the messages that the present consumer has got, except replays.
	deliveries int
}

// write commits a few events of each kind, and returns them.
func (d *drill) write() []*event {
	first := len(d.events)
	for range 2 + d.random.IntN(3) {
		for _, table := range d.tables {
			d.exec(fmt.Sprintf(`insert into %s (aggregate_type, event_type, payload) values ('order', 'placed', '{"n": %d}')`, table, len(d.events)))
			d.events = append(d.events, &event{})
		}
		if d.has("emit") && d.relay != nil {
			d.exec(fmt.Sprintf(`select outbox_emit('order', 'placed', '{"n": %d}')`, len(d.events)))
			d.events = append(d.events, &event{isEmitted: true})
		}
	}
	return d.events[first:]
}

// recreateConsumer starts the consumer at the beginning of its stream. It reads the mirror if there is one, since a work queue
// can't feed both a mirror and a consumer.
func (d *drill) recreateConsumer() {
	stream := "EVENTS"
	if d.has("mirror", "lagging-mirror") {
		stream = "COPY"
	}
	err := d.js.DeleteConsumer(d.Context(), stream, "billing")
	if !errors.Is(err, jetstream.ErrConsumerNotFound) {
		d.must(err)
	}
	d.consumer, err = d.js.CreateConsumer(d.Context(), stream, jetstream.ConsumerConfig{Durable: "billing"})
	d.must(err)
	for _, e := range d.events {
		e.deliveries = 0
	}
}

// consume handles all messages that wait for the consumer.
func (d *drill) consume() {
	testenv.Eventually(d, "the consumer to catch up", func() bool {
		batch, err := d.consumer.FetchNoWait(1000)
		d.must(err)
		for m := range batch.Messages() {
			var payload struct{ N int }
			d.must(json.Unmarshal(m.Data(), &payload))
			e := d.events[payload.N]
			e.id = m.Headers().Get("ce-source") + " " + m.Headers().Get("ce-id")
			if m.Headers().Get("Outbox-Replay") == "" {
				e.deliveries++
			}
			d.must(m.DoubleAck(d.Context()))
		}
		info, err := d.consumer.Info(d.Context())
		d.must(err)
		return info.NumPending == 0 && info.NumAckPending == 0
	})
}

// rowID returns the event's id without its source and table.
func (e *event) rowID() string { return e.id[strings.LastIndexAny(e.id, " :")+1:] }

func (d *drill) findHighestConsumedID() (highest int) {
	for _, e := range d.events {
		if n, err := strconv.Atoi(e.rowID()); err == nil {
			highest = max(highest, n)
		}
	}
	return highest
}
