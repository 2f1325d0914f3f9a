// Package keyed decides how events reach streams that the relay doesn't own (OUTBOX_STREAM_MODE=any). No stream guards their order, so
// each key has at most one unanswered event, and other keys overtake it. An event is sent again, with the same id, until a stream
// acknowledges it.
//
// The package is pure, and its owner makes one call at a time. window.go holds and orders the events, answer.go judges answers,
// routes.go decides whether a subject has a stream that keeps its messages, and id.go makes the ids.
package keyed

import (
	"hash/fnv"
	"time"

	"outbox-relay/outbox/event"
	"outbox-relay/sink/window"
)

// Message is an event, with the parts of its message that are the same in each copy. Nobody changes it after Push.
type Message struct {
	Index   uint64 // by which the owner knows the event
	Event   event.Event
	ID      ID
	Subject string
	Headers []byte
	Size    int // of the whole message, in bytes
}

// CountBytes returns how much memory the message holds.
func (m *Message) CountBytes() int { return m.Event.Size() + len(m.Subject) + len(m.Headers) }

type state uint8

const (
	queued   state = iota // an earlier event of its key has no outcome
	unrouted              // it waits until its stream is looked up
	ready                 // it is sent next
	sent                  // it waits for the answer to its latest copy
	refused               // it is parked once all earlier events have their outcomes
	finished
)

// entry is an event without an outcome.
type entry struct {
	message Message
	number  uint64 // events are numbered from 0
	key     uint64
	next    *entry // of the same key; nil: this is the last one
	state   state

	stream  string // that was found fit for its latest copy; empty: none was
	copies  uint64 // that were sent
	suffix  uint64 // of its id; 0: it has none
	renamed uint64 // how many copies had an earlier id
	sentAt  time.Time
	// uncheckedAck came from another stream than the one that was found fit. It counts once that stream is known to keep its messages.
	uncheckedAck *Stored

	cause    error     // why its latest attempt has failed; nil: none has
	failures int       // attempts that have failed
	due      time.Time // if unrouted, of the next lookup; if sent, of the answer
}

// Window holds the events that have no outcome. Use New.
type Window struct {
	limits  window.Limits
	earlier window.InTransit // the events that earlier sessions may have sent

	entries []*entry // from the oldest event without an outcome on; nil for a later one that has its outcome
	head    uint64   // the number of entries[0]
	open    int      // entries that aren't nil
	bytes   int      // of their messages
	isFull  bool     // a quarter must become free before the window admits more, so that messages are written together

	lastOfKey   map[uint64]*entry
	ready       []*entry
	hasUnrouted bool                   // an event is due for its first lookup
	sequences   map[keyInStream]uint64 // of each key's latest event, among those that earlier sessions may have sent
	heard       map[string]progress    // by stream
	routes      routes
}

// New returns an empty window.
func New(limits window.Limits, earlier window.InTransit) *Window {
	return &Window{limits: limits, earlier: earlier, lastOfKey: map[uint64]*entry{}, sequences: map[keyInStream]uint64{}, heard: map[string]progress{},
		routes: routes{aliases: map[string]string{}, missing: map[string]absence{}}}
}

// Admit reports whether a message of so many bytes may be pushed. Events that have overtaken the oldest one still count as messages, since
// they can't be recorded before it.
func (w *Window) Admit(size int) bool {
	limit := w.limits
	if w.isFull {
		limit.Messages, limit.Bytes = limit.Messages-limit.Messages/4, limit.Bytes-limit.Bytes/4
	}
	w.isFull = w.open > 0 && (len(w.entries) >= limit.Messages || w.bytes+size > limit.Bytes)
	return !w.isFull
}

// Push adds the next event. The window keeps the message's bytes.
func (w *Window) Push(m *Message) {
	en := &entry{message: *m, number: w.head + uint64(len(w.entries)), key: keyOf(&m.Event)}
	w.entries, w.open, w.bytes = append(w.entries, en), w.open+1, w.bytes+m.CountBytes()
	if previous := w.lastOfKey[en.key]; previous != nil {
		previous.next = en
	} else {
		w.dispatch(en)
	}
	w.lastOfKey[en.key] = en
}

// keyOf hashes aggregate type and id. Events without an aggregate id share a key. A collision only makes two aggregates wait for each other.
func keyOf(e *event.Event) uint64 {
	if len(e.AggregateID) == 0 {
		return 0
	}
	hash := fnv.New64a()
	hash.Write(e.AggregateType)
	hash.Write([]byte{0})
	hash.Write(e.AggregateID)
	return hash.Sum64()
}

// dispatch has an event sent if its stream is known to be fit, and otherwise looked up.
func (w *Window) dispatch(en *entry) {
	if s := w.routes.find(en.message.Subject); s != nil && s.Check(en.message.Subject) == nil {
		w.becomeReady(en, s.Name)
		return
	}
	w.becomeUnrouted(en)
}

func (w *Window) becomeReady(en *entry, stream string) {
	en.state, en.stream, w.ready = ready, stream, append(w.ready, en)
}

func (w *Window) becomeUnrouted(en *entry) {
	en.state, en.due, w.hasUnrouted = unrouted, time.Time{}, true
}

// The pause after a failed attempt begins at RetryPause, and doubles up to maxRetryPause.
const RetryPause, maxRetryPause = 100 * time.Millisecond, 2 * time.Second

// retryLater ends an attempt. The next one begins with a lookup.
func (en *entry) retryLater(cause error, now time.Time) {
	en.state, en.cause, en.due = unrouted, cause, now.Add(min(RetryPause<<min(en.failures, 8), maxRetryPause))
	en.failures++
}

// finish removes an event that has its outcome, and lets the next one of its key go.
func (w *Window) finish(en *entry) {
	en.state, w.entries[en.number-w.head] = finished, nil
	w.open, w.bytes = w.open-1, w.bytes-en.message.CountBytes()
	for len(w.entries) > 0 && w.entries[0] == nil {
		w.entries, w.head = w.entries[1:], w.head+1
	}
	if next := en.next; next != nil {
		en.next = nil
		w.dispatch(next)
	} else {
		delete(w.lastOfKey, en.key)
	}
}

// find returns the event with this number; nil: it has its outcome.
func (w *Window) find(number uint64) *entry {
	if i := number - w.head; i < uint64(len(w.entries)) {
		return w.entries[i]
	}
	return nil
}

// Copy is one transmission of a message.
type Copy struct {
	Message *Message
	Suffix  uint64 // see ID.Append
	Reply   window.Reply
}

// NextCopy returns the next copy to send, which counts as sent.
func (w *Window) NextCopy(now time.Time) (c Copy, found bool) {
	for len(w.ready) > 0 {
		en := w.ready[0]
		w.ready[0], w.ready = nil, w.ready[1:]
		if en.state == ready { // otherwise an earlier copy was answered meanwhile, or the connection was lost
			en.state, en.copies, en.sentAt, en.due = sent, en.copies+1, now, now.Add(answerWait)
			return Copy{&en.message, en.suffix, window.Reply{Round: en.copies, Number: en.number, Named: true}}, true
		}
	}
	return Copy{}, false
}

// HasWork reports whether NextCopy and ListQuestions have something that shouldn't wait for the next tick.
func (w *Window) HasWork() (copies, questions bool) { return len(w.ready) > 0, w.hasUnrouted }

// Len returns how many events have no outcome, and the bytes of their messages.
func (w *Window) Len() (events, bytes int) { return w.open, w.bytes }

// Done returns how many events have their outcome.
func (w *Window) Done() uint64 { return w.head + uint64(len(w.entries)-w.open) }

// Oldest returns the oldest event without an outcome, or nil. cause is why its latest attempt has failed; nil: none has.
func (w *Window) Oldest() (m *Message, cause error) {
	if w.open == 0 {
		return nil, nil
	}
	return &w.entries[0].message, w.entries[0].cause
}

// Refuse says that an event is to be parked, unless it has its outcome by now.
func (w *Window) Refuse(m *Message, reason error) {
	for _, en := range w.entries {
		if en != nil && &en.message == m {
			en.state, en.cause = refused, reason
			return
		}
	}
}

// IsOldestRefused reports whether the oldest event is to be parked. Its key waits until the owner has recorded that, and calls DropOldest.
func (w *Window) IsOldestRefused() bool { return w.open > 0 && w.entries[0].state == refused }

// DropOldest removes the event that the owner has parked.
func (w *Window) DropOldest() { w.finish(w.entries[0]) }
