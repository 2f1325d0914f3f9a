// Package keyed decides how events reach streams that the relay doesn't own (OUTBOX_STREAM_MODE=any). No stream guards their order, so
// each key has at most one unanswered event, and other keys overtake it. An event is sent again, with the same id, until a stream
// acknowledges it.
//
// The package is pure, and its owner makes one call at a time.
//
//   - window.go holds and orders the events, and id.go makes their ids.
//   - answer.go judges the answers to copies.
//   - streams.go has the streams' settings, and lookup.go decides what follows from reading them.
//   - lane.go paces the events that have failed.
//   - missing.go and cuts.go refuse events that have no stream, or that cut the connection.
package keyed

import (
	"hash/fnv"
	"time"

	"outbox-relay/internal/base/route"
	"outbox-relay/outbox/event"
	"outbox-relay/sink/window"
)

// Message is an event, with the parts of its message that are the same in each copy. Nobody changes it after Push.
type Message struct {
	Index   uint64 // by which the owner knows the event
	Event   event.Event
	ID      ID
	Subject string
	// Pattern is the subject with wildcards in place of the aggregate id. It names the event's lane.
	Pattern string
	Headers []byte
	Size    int // of the whole message, in bytes
}

// CountBytes returns how much memory the message holds.
func (m *Message) CountBytes() int { return m.Event.Size() + len(m.Subject) + len(m.Headers) }

type state uint8

const (
	queued  state = iota // an earlier event of its key has no outcome
	waiting              // it waits in its lane, for a lookup or for its turn
	ready                // it is sent next
	sent                 // it waits for the answer to its latest copy
	refused              // it is parked once all earlier events have their outcomes
	finished
)

// entry is an event without an outcome.
type entry struct {
	message Message
	number  uint64 // events are numbered from 0
	key     uint64
	next    *entry // of the same key; nil: this is the last one
	state   state

	// lane is nil until the event needs one.
	lane *lane

	copies  uint64 // that were sent
	suffix  uint64 // of its id; 0: it has none
	renamed uint64 // how many copies had an earlier id
	sentAt  time.Time
	// answerDue is when the latest copy counts as lost.
	answerDue time.Time
	// known has all streams as they were known when the latest copy was sent.
	known streamSet
	// expected has those that the copy was meant for. It is empty if no stream was known for the subject.
	expected streamSet
	// mayBeDropped says that a stream may have dropped an earlier copy and kept its id, so that "duplicate" proves nothing.
	mayBeDropped bool
	// uncheckedAck came from a stream that wasn't expected. It is judged after an attempt to read that stream.
	uncheckedAck *ack

	// cause is why the event is held, or why its latest copy has failed. It is nil if neither has happened.
	cause error
	// hasFailed says that a copy has failed, so the next one needs a turn.
	hasFailed bool
	// isAsked says that a lookup has begun since the event waits.
	isAsked bool
	// foundNoStream says that the latest such lookup has worked, and found no stream.
	foundNoStream bool
	// cuts counts the copies in a row that were sent alone and have cut the connection.
	cuts int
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

	lastOfKey map[uint64]*entry
	ready     []*entry
	sequences map[keyInStream]uint64 // of each key's latest event, among those that earlier sessions may have sent
	heard     map[string]progress    // by stream

	// streams are the streams whose settings hold, as far as is known.
	streams streamSet
	// stale streams may have been replaced. They get no events until a lookup has tried to read them.
	stale streamSet

	lanes map[string]*lane // by pattern
	// hasMappings says that some lane has had a mapped stream. Until then, an event that nothing delays needs no lane.
	hasMappings bool
	// newMappings wait for TakeNewMappings.
	newMappings []route.Mapping
	// hasQuestions says that a lookup is due before the next tick.
	hasQuestions bool

	// missingSince is when streamWait began, for all subjects without a stream. It is zero if none is waited for.
	missingSince time.Time
	// lastGivenUp is when streamWait last ended for a lane.
	lastGivenUp time.Time
	// trial is that of the previous session.
	trial window.Trial
}

// New returns an empty window.
func New(limits window.Limits, earlier window.InTransit, trial window.Trial) *Window {
	return &Window{
		limits:    limits,
		earlier:   earlier,
		trial:     trial,
		lastOfKey: map[uint64]*entry{},
		sequences: map[keyInStream]uint64{},
		heard:     map[string]progress{},
		lanes:     map[string]*lane{},
	}
}

// Admit reports whether a message of so many bytes may be pushed. Events that have overtaken the oldest one still count as messages, since
// they can't be recorded before it.
func (w *Window) Admit(size int) bool {
	limit := w.limits
	if w.isFull {
		limit.Messages -= limit.Messages / 4
		limit.Bytes -= limit.Bytes / 4
	}
	w.isFull = w.open > 0 && (len(w.entries) >= limit.Messages || w.bytes+size > limit.Bytes)
	return !w.isFull
}

// Push adds the next event. The window keeps the message's bytes.
func (w *Window) Push(m *Message) {
	en := &entry{message: *m, number: w.head + uint64(len(w.entries)), key: keyOf(&m.Event)}
	if w.isOnTrial(en) {
		en.cuts = w.trial.Cuts
	}
	w.entries = append(w.entries, en)
	w.open++
	w.bytes += m.CountBytes()
	if previous := w.lastOfKey[en.key]; previous != nil {
		previous.next = en
	} else {
		w.becomeReady(en)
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

// become changes the event's state, and keeps its lane's list and turn in step.
func (en *entry) become(next state) {
	if l := en.lane; l != nil {
		if en.state == waiting {
			l.remove(en)
		}
		if next == waiting {
			l.insert(en)
		}
		if l.turn == en && next != sent {
			l.turn = nil
		}
	}
	en.state = next
}

func (w *Window) becomeReady(en *entry) {
	en.become(ready)
	w.ready = append(w.ready, en)
}

func (en *entry) becomeRefused(reason error) {
	en.become(refused)
	en.cause = reason
}

// finish removes an event that has its outcome, and lets the next one of its key go.
func (w *Window) finish(en *entry) {
	en.become(finished)
	w.leaveLane(en)
	w.entries[en.number-w.head] = nil
	w.open--
	w.bytes -= en.message.CountBytes()
	for len(w.entries) > 0 && w.entries[0] == nil {
		w.entries = w.entries[1:]
		w.head++
	}
	if next := en.next; next != nil {
		en.next = nil
		w.becomeReady(next)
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
	// IsSuspect asks the owner to send the copy alone, and to call NoteTrial.
	IsSuspect bool
}

// NextCopy returns the next copy to send, which counts as sent. On the way, it sets aside the events that need a lookup.
func (w *Window) NextCopy(now time.Time) (c Copy, found bool) {
	for len(w.ready) > 0 {
		en := w.ready[0]
		w.ready[0] = nil
		w.ready = w.ready[1:]
		if en.state != ready { // an earlier copy was answered meanwhile, or the connection was lost
			continue
		}
		if reason := w.judgeTrial(en); reason != nil {
			en.becomeRefused(reason)
			continue
		}
		expected := w.findStreams(en)
		if len(expected) == 0 && !en.hasTurn() || expected.check(en.message.Subject) != nil {
			w.awaitLookup(en)
			continue
		}
		return w.send(en, expected, now), true
	}
	return Copy{}, false
}

func (w *Window) send(en *entry, expected streamSet, now time.Time) Copy {
	isSuspect := w.isSuspect(en)
	if en.copies > en.renamed && !en.expected.covers(expected) {
		en.mayBeDropped = true
	}
	if len(expected) > 0 {
		en.foundNoStream = false
	}
	en.become(sent)
	en.known = w.streams
	en.expected = expected
	en.copies++
	en.sentAt = now
	en.answerDue = now.Add(answerWait)
	reply := window.Reply{Round: en.copies, Number: en.number, Named: true}
	return Copy{Message: &en.message, Suffix: en.suffix, Reply: reply, IsSuspect: isSuspect}
}

// HasWork reports whether NextCopy and ListQuestions have something that shouldn't wait for the next tick.
func (w *Window) HasWork() (copies, questions bool) { return len(w.ready) > 0, w.hasQuestions }

// Len returns how many events have no outcome, and the bytes of their messages.
func (w *Window) Len() (events, bytes int) { return w.open, w.bytes }

// Done returns how many events have their outcome.
func (w *Window) Done() uint64 { return w.head + uint64(len(w.entries)-w.open) }

// CountOvertakers returns how many events are stored, and can't be recorded before the oldest one.
func (w *Window) CountOvertakers() int { return len(w.entries) - w.open }

// Oldest returns the oldest event without an outcome, or nil. cause is why its latest attempt has failed; nil: none has.
func (w *Window) Oldest() (m *Message, cause error) {
	if w.open == 0 {
		return nil, nil
	}
	en := w.entries[0]
	if en.lacksStream() {
		return &en.message, route.ErrNoStream
	}
	return &en.message, en.cause
}

// Refuse says that an event is to be parked, unless it has its outcome by now.
func (w *Window) Refuse(m *Message, reason error) {
	for _, en := range w.entries {
		if en != nil && &en.message == m {
			en.becomeRefused(reason)
			return
		}
	}
}

// IsOldestRefused reports whether the oldest event is to be parked. Its key waits until the owner has recorded that, and calls DropOldest.
func (w *Window) IsOldestRefused() bool { return w.open > 0 && w.entries[0].state == refused }

// DropOldest removes the event that the owner has parked.
func (w *Window) DropOldest() { w.finish(w.entries[0]) }
