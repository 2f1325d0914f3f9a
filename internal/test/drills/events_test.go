package drills

import (
	"fmt"
	"strconv"
	"strings"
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
	// allDeliveries also counts replays, and the messages of earlier consumers.
	allDeliveries int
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
