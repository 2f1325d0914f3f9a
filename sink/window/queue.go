package window

import (
	"time"

	"outbox-relay/internal/event"
)

// entry is an event in the window, with what is known of its copies.
type entry struct {
	index     uint64      // by which the owner knows the event
	event     event.Event // a copy, in the queue's memory
	size      int         // of its values, in bytes
	sequence  uint64      // where the last copy is to be stored, or, if stored is true, where the event is
	sent      time.Time   // when the last copy was sent; zero: the event was found in the stream
	copies    int         // sent, and neither known to be answered nor written off
	since     uint64      // the round of the first of these
	round     uint64      // that of the last copy
	shared    bool        // the first of these copies is answered on the shared subject: see the type shared
	stored    bool        // the stream has the event
	inferred  bool        // that follows only from a message that shows no version, or is gone
	sends     int         // copies that this session has sent
	idTaken   bool        // its very first copy was answered as a duplicate, so the message at elsewhere is another event's
	overtook  bool        // the event was overtaken or has overtaken another, so a checkpoint can't be at it
	refusal   string      // why the server can never store the event; empty: nothing is known against it
	elsewhere uint64      // an answer named this sequence for the event's id, without proving that it is stored; 0: none did
}

// queue holds the events of the window in the order of their numbers, which count from 0, and the memory
// for their values.
type queue struct {
	ring       []entry   // its length is a power of two; number n is at n & (length - 1)
	memory     arena     // holds the bytes of the events
	head, tail uint64    // numbers of the first event, and one past the last
	bytes      int       // sum of the events' sizes
	full       bool      // a quarter must become free before the window accepts more
	moving     time.Time // when the first event was last known to be on its way to the server
}

func (q *queue) len() int { return int(q.tail - q.head) }

func (q *queue) has(number uint64) bool { return number >= q.head && number < q.tail }

// at returns the event with this number, which must be in the queue. The pointer is valid until the next
// push.
func (q *queue) at(number uint64) *entry { return &q.ring[number&uint64(len(q.ring)-1)] }

// push adds a copy of the event and returns its number. size must be e.Size().
func (q *queue) push(index uint64, e *event.Event, size int) uint64 {
	if q.len() == len(q.ring) {
		q.grow()
	}
	number := q.tail
	en := q.at(number)
	en.index, en.size = index, size
	e.CopyTo(&en.event, q.memory.take(size))
	q.tail++
	q.bytes += size
	return number
}

// pop removes the first event, and frees its memory.
func (q *queue) pop() {
	en := q.at(q.head)
	q.bytes -= en.size
	// The slice itself is kept for the next event in this place, but nothing in it may keep the old memory.
	clear(en.event.Extra)
	*en = entry{event: event.Event{Extra: en.event.Extra}}
	q.memory.release()
	q.head++
}

func (q *queue) grow() {
	bigger := make([]entry, max(64, 2*len(q.ring)))
	for n := q.head; n < q.tail; n++ {
		bigger[n&uint64(len(bigger)-1)] = *q.at(n)
	}
	q.ring = bigger
}
