package keyed

import (
	"hash/fnv"
	"slices"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// Message is an event, together with the parts of its NATS message that are the same in every transmission. It must not be
// changed after it is passed to Window.Push.
type Message struct {
	// Index identifies the event to the caller.
	Index   uint64
	Event   event.Event
	ID      ID
	Subject string
	// Pattern is the subject with wildcards in place of the aggregate id. Events with the same pattern share stream lookups and
	// backoff: see lane.
	Pattern string
	Headers []byte
	// Size is the size of headers and payload, in bytes.
	Size int
}

// CountBytes returns how much memory the message holds.
func (m *Message) CountBytes() int { return m.Event.Size() + len(m.Subject) + len(m.Headers) }

type state uint8

const (
	// queued means that an earlier event of the same aggregate is unfinished.
	queued state = iota
	// waiting means that the event waits for a stream lookup or a retry.
	waiting
	// ready means that NextCopy will send the event.
	ready
	// sent means that the event waits for a stream's answer.
	sent
	// refused means that the event will be parked once all earlier events are finished.
	refused
	finished
)

// entry is the state of an event that is neither stored nor parked yet.
type entry struct {
	message Message
	// number is the event's place in the order of Push calls, from 0.
	number uint64
	key    uint64
	// next is the following event with the same key (see keyOf), or nil. It is sent only after this event is finished.
	next  *entry
	state state

	// lane holds the retry state and the NATS subject mappings for this event's subject pattern. It is nil until the event needs either.
	lane *lane

	// copies is the number of times that the event has been sent.
	copies uint64
	// suffix is appended to the message id, unless it is 0. A new suffix makes the stream store the event again.
	suffix uint64
	// renamed is the number of attempts that used an earlier message id. Answers to those attempts are ignored.
	renamed uint64
	sentAt  time.Time
	// answerDue is when the latest transmission times out.
	answerDue time.Time
	// known is the set of all known streams at the time of the latest transmission.
	known streamSet
	// expected is the set of streams that the latest transmission should reach. It is empty if no stream was known for the subject.
	expected streamSet
	// mayBeDropped is true if a stream with interest retention may have dropped an earlier transmission for lack of a consumer.
	// The stream would still remember the message id, so a "duplicate" ack doesn't prove that it has the event.
	mayBeDropped bool
	// uncheckedAck is an ack from an unexpected stream, or nil. That stream may have dropped the message for lack of a
	// consumer. So the ack counts only after we have tried to read the stream's settings.
	uncheckedAck *ack

	// cause is why the event is held back, or why its latest transmission has failed. It is nil if neither has happened.
	cause error
	// hasFailed is true once a transmission has failed. Retries are then subject to backoff.
	hasFailed bool
	// isAsked is true if a stream lookup has begun since the event began to wait.
	isAsked bool
	// foundNoStream is true if the latest lookup for this event succeeded and found no stream.
	foundNoStream bool
	// cuts is how many times in a row the server closed the connection when this event was sent alone.
	cuts int
}

// Window holds the events that are neither stored nor parked yet. Create it with New.
type Window struct {
	limits window.Limits
	// earlier describes which events previous sessions may already have sent.
	earlier window.InTransit

	// entries lists the events in order, starting with the oldest unfinished one. Finished events are nil.
	entries []*entry
	// head is entries[0].number, which is how many events were pushed before the oldest unfinished one.
	head uint64
	// open is the number of unfinished events: the entries that aren't nil.
	open int
	// bytes is the memory that the unfinished events hold.
	bytes int
	// isFull is set when the Window reaches a limit. It stays true until a quarter of the capacity is free again, so that new
	// messages are written in batches.
	isFull bool

	lastOfKey map[uint64]*entry
	ready     []*entry
	// holds counts the open calls of Hold for each stream's name. held has the events that were taken from ready because of them.
	holds map[string]int
	held  []*entry
	// sequences holds the stream sequence of each aggregate's latest event. noteSequence uses it to check the order of events
	// that are resent after a crash. It is set to nil once those events are finished.
	sequences map[keyInStream]uint64
	// heard maps each stream's name to the timing of its latest ack.
	heard map[string]progress

	// streams is the set of streams whose settings are believed to be current.
	streams streamSet
	// stale is the set of streams whose cached settings may be outdated. Events for these streams wait for a new lookup.
	stale streamSet
	// lookupErr is why the latest lookup may have missed a stream, or nil.
	lookupErr error
	// remote is the set of stream names that are known to belong to another account or domain.
	remote map[string]bool

	// lanes maps each subject pattern to its waiting events and their retry state.
	lanes map[string]*lane
	// hasMappings is true once any event has reached a stream through a NATS subject mapping. While it is false, findStreams
	// saves work by ignoring mappings.
	hasMappings bool
	// newMappings lists the subject mappings that TakeNewMappings hasn't returned yet.
	newMappings []route.Mapping
	// hasQuestions is true if a stream lookup should begin at once, instead of after the next call of Tick.
	hasQuestions bool

	// missingSince is when the wait for a missing stream began, or zero if there is no such wait. When the wait exceeds
	// streamWait, events without a stream are parked. All subjects share this one timer.
	missingSince time.Time
	// lastGivenUp is when the relay last gave up waiting for a missing stream, and began to park the events that needed it.
	lastGivenUp time.Time
	// trial names the event that the previous session suspected of making the server close the connection.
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
		remote:    map[string]bool{},
		holds:     map[string]int{},
		lanes:     map[string]*lane{},
	}
}

// Admit reports whether there is room for another message of the given size in bytes.
//
// While an older event is unfinished, a stored event still counts toward limits.Messages, since the checkpoint can't advance that far yet.
func (w *Window) Admit(size int) bool {
	limit := w.limits
	if w.isFull {
		limit.Messages -= limit.Messages / 4
		limit.Bytes -= limit.Bytes / 4
	}
	w.isFull = w.open > 0 && (len(w.entries) >= limit.Messages || w.bytes+size > limit.Bytes)
	return !w.isFull
}

// Push adds the next event. The Window keeps references to the message's byte slices, so the caller must not reuse them.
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

// keyOf returns a hash of the aggregate's type and id. Events with the same key are sent one after the other. All events
// without an aggregate id share one key. A collision only makes two aggregates wait for each other.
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

// become changes the event's state, and updates en.lane to match.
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

// finish removes a stored or parked event, and lets the next event of the same aggregate (see keyOf) be sent.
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

// find returns the event with this number, or nil if it is finished.
func (w *Window) find(number uint64) *entry {
	if i := number - w.head; i < uint64(len(w.entries)) {
		return w.entries[i]
	}
	return nil
}

// Copy is one transmission of a message.
type Copy struct {
	Message *Message
	// Suffix is appended to the message id, unless it is 0.
	Suffix uint64
	Reply  window.Reply
	// IsSuspect is true if the message may make the server close the connection. The caller then sends it alone, and calls NoteTrial.
	IsSuspect bool
}

// NextCopy returns the next message to transmit, and marks it as sent. If an event's stream must be looked up first, NextCopy
// makes that event wait and takes the next one.
func (w *Window) NextCopy(now time.Time) (c Copy, found bool) {
	for len(w.ready) > 0 {
		en := w.ready[0]
		w.ready[0] = nil
		w.ready = w.ready[1:]
		// Skip an event that is no longer ready: meanwhile an earlier transmission was acknowledged, or the connection was lost.
		if en.state != ready {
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
		if w.isHeld(expected) {
			w.held = append(w.held, en)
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

// HasWork reports whether the caller should call NextCopy now (copies), and whether it should call ListQuestions now (questions).
func (w *Window) HasWork() (copies, questions bool) { return len(w.ready) > 0, w.hasQuestions }

// Len returns how many events are neither stored nor parked yet, and the total size of their messages.
func (w *Window) Len() (events, bytes int) { return w.open, w.bytes }

// Done returns how many events have been stored or parked.
func (w *Window) Done() uint64 { return w.head + uint64(len(w.entries)-w.open) }

// CountOvertakers returns how many stored events are newer than the oldest unfinished event.
func (w *Window) CountOvertakers() int { return len(w.entries) - w.open }

// CountQueued returns how many events wait for the oldest one because they have its key, and whether that is an aggregate's.
func (w *Window) CountQueued() (events int, hasAggregateID bool) {
	if w.open == 0 {
		return 0, false
	}
	oldest := w.entries[0]
	for en := oldest.next; en != nil; en = en.next {
		events++
	}
	return events, len(oldest.message.Event.AggregateID) > 0
}

// DropQueued forgets the newest events, as far as they still wait for an earlier one of their aggregate. They get no outcome, so the
// checkpoint stops before them. No event that was sent follows them, and none may be pushed afterwards.
func (w *Window) DropQueued() {
	for _, en := range slices.Backward(w.entries) {
		if en == nil || en.state != queued {
			break
		}
		w.entries = w.entries[:len(w.entries)-1]
		w.open--
		w.bytes -= en.message.CountBytes()
	}
	for _, en := range w.entries {
		if en != nil && en.next != nil && w.find(en.next.number) == nil {
			en.next = nil
		}
	}
}

// Oldest returns the oldest unfinished event, or nil. cause is why that event is held or has failed, or nil.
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

// Refuse marks an event for parking, unless it has finished in the meantime.
func (w *Window) Refuse(m *Message, reason error) {
	for _, en := range w.entries {
		if en != nil && &en.message == m {
			en.becomeRefused(reason)
			return
		}
	}
}

// IsOldestRefused reports whether the oldest event must be parked. Later events of the same aggregate wait until the caller has
// parked it and calls DropOldest.
func (w *Window) IsOldestRefused() bool { return w.open > 0 && w.entries[0].state == refused }

// DropOldest removes the oldest event, after the caller has parked it.
func (w *Window) DropOldest() { w.finish(w.entries[0]) }
