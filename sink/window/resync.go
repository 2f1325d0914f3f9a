package window

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
)

var (
	// ErrForgotten says that the stream ends before what it has acknowledged, or is another one
	// than it was.
	ErrForgotten = errors.New("the stream has forgotten acknowledged messages")
	// ErrUnmatched says that the stream has messages that are not in the window. They are foreign, or
	// events that this session has not read yet: an earlier relay was frozen and woke up, or its messages
	// were still under way when it died. Only the slot shows which, so the next session has to match them.
	ErrUnmatched = errors.New("the stream holds messages that this session has not sent")
)

// Quiet returns how long the owner must still wait before it reads the stream; 0: it may read now. What is
// read is final only if no copy can land after that. So the owner waits until every copy is answered, or
// until nothing was heard for as long as a copy may take. That time begins when the last one has reached the
// server: what was sent before arrived has, or is lost.
func (w *Window) Quiet(now, arrived time.Time) time.Duration {
	if w.lastSent().After(arrived) {
		w.active = now
	}
	wait, left := quietWait, time.Duration(0)
	if w.late == lateWaiting {
		wait = lateWait
		if w.earlierMayLand() {
			left = w.origin.InTransit.Until.Sub(now)
		}
	}
	if w.unanswered > 0 {
		left = max(left, wait-now.Sub(w.active))
	}
	if left > 0 {
		return left
	}
	if w.late == lateWaiting {
		w.late = lateOver
	}
	return 0
}

// lastSent returns when the last copy without an answer was sent; zero: there is none, or it was found in the
// stream.
func (w *Window) lastSent() time.Time {
	for n := w.queue.tail; n > w.queue.head; n-- {
		if en := w.queue.at(n - 1); en.copies > 0 {
			return en.sent
		}
	}
	return time.Time{}
}

// awaitLate reports whether late copies must get their time before the window is sent again. It is asked
// before events are shifted: a late copy of one event could then fit the place of another. It asks for that
// time only once for each break.
func (w *Window) awaitLate() bool {
	if w.unanswered == 0 && !w.earlierMayLand() || w.late == lateOver {
		return false
	}
	w.late = lateWaiting
	return true
}

// Check checks that the stream is the same one, and still has, or had, everything that it has acknowledged.
// s is what the leader said, and acknowledged is what Acknowledged returned before the leader was asked: an
// answer that comes between the two may name a later message. An ErrForgotten is final. Any other error
// passes: the leader may be behind for a moment.
func (w *Window) Check(s Stream, acknowledged uint64, now time.Time) error {
	switch {
	case !s.Created.Equal(w.origin.Stream.Created):
		return fmt.Errorf("%w: stream %s now reports that it was created at %s", ErrForgotten, s.Name, s.Created)
	case s.Last >= acknowledged:
		w.behind = time.Time{}
		return nil
	}
	err := fmt.Errorf("%w: stream %s ends at sequence %d, but had acknowledged %d", ErrForgotten, s.Name, s.Last, acknowledged)
	if w.behind.IsZero() {
		w.behind = now
	}
	if s.Replicated && now.Sub(w.behind) < leaderWait {
		return fmt.Errorf("wait for the stream's leader: %s", err)
	}
	return err
}

// Acknowledged returns the highest sequence that the stream is known to have had. That includes answers for events
// which still wait for an earlier one.
func (w *Window) Acknowledged() uint64 {
	highest := w.accounted
	for n := w.queue.head; n < w.queue.tail; n++ {
		en := w.queue.at(n)
		if highest = max(highest, en.elsewhere); en.stored {
			highest = max(highest, en.sequence)
		}
	}
	return highest
}

// Unaccounted returns the sequence behind which the stream must be read, and how many of the messages there
// can be the window's.
func (w *Window) Unaccounted() (after uint64, events int) { return w.accounted, w.queue.len() }

// Verdict is what the messages behind the last known one say about the window. It changes nothing before it
// is accepted.
type Verdict struct {
	Found Found
	Late  bool // late copies must get their time first (see Quiet), and the stream must be read again after that
	// Foreign says that some of the messages are foreign, or may be. The owner must record that before it
	// accepts the verdict, or before the error ends the session.
	Foreign bool
	// Strangers is how many of Found.Others are on the relay's own subjects.
	Strangers int
	base      uint64 // number of the event that is the first candidate
}

// Match compares the messages behind the last known one, in order, with the window. It changes the tail. s is
// what the leader said. The error is an ErrUnmatched or an *AmbiguousError.
func (w *Window) Match(s Stream, tail []Message) (Verdict, error) {
	v := Verdict{base: w.queue.head}
	var err error
	v.Found, err = Match(w.unknown(tail), w.candidates(tail), w.origin.Foreign)
	v.Strangers = w.countStrangersAsOthers(&v.Found)
	w.explain(v.Found, s)
	var ambiguous *AmbiguousError
	switch {
	case len(v.Found.Unmatched) > 0:
		return v, fmt.Errorf("%w: %d of them from sequence %d on", ErrUnmatched, len(v.Found.Unmatched), v.Found.Unmatched[0].Sequence)
	case errors.As(err, &ambiguous) && !ambiguous.doubt && (w.earlierBehind() || ambiguous.few):
		return v, fmt.Errorf("%w: from sequence %d on, and they are gone", ErrUnmatched, ambiguous.First)
	case v.Found.Lost > 0 && w.earlierBehind():
		return v, fmt.Errorf("%w: %d of them are gone", ErrUnmatched, v.Found.Lost)
	case (v.Found.Lost > 0 || err == nil && v.Found.Others.Messages > 0) && w.awaitLate():
		v.Late = true
		return v, nil
	}
	v.Foreign = v.Found.Lost+v.Strangers > 0 || err != nil
	w.origin.Foreign = w.origin.Foreign || v.Foreign
	w.runBegin = max(w.runBegin, s.Last)
	return v, inStream(w.origin.Stream.Name, err)
}

// countStrangersAsOthers moves the unmatched messages that no session has sent to the others, and returns their
// number. The slot can't explain them, so the session needn't end, and a busy publisher can't starve it. Only a
// newcomer ends its session for another outbox, since it has to give way.
func (w *Window) countStrangersAsOthers(f *Found) int {
	unmatched, isNewcomer := len(f.Unmatched), w.origin.Newcomer && w.Done() == 0
	f.Unmatched = slices.DeleteFunc(f.Unmatched, func(m Message) bool {
		if m.Stranger == "" || m.Origin != "" && isNewcomer {
			return false
		}
		f.Others = Others{f.Others.Messages + 1, m.Stranger}
		return true
	})
	return unmatched - len(f.Unmatched)
}

// explain replaces a symptom that has broken the window by its cause, now that the stream was read.
func (w *Window) explain(f Found, s Stream) {
	if w.why == nil || w.why.Clear() {
		return
	}
	why := &Breakage{w.why.Reason, w.why.Err, true}
	w.why = why
	if f.Others.Messages > 0 {
		why.Reason, why.Err = Crowded, fmt.Errorf("other clients publish to the stream, on %s", f.Others.Subject)
		return
	}
	if before := w.origin.Stream.Servers; before != "" && s.Servers != before {
		why.Reason, why.Err = Unstored, errors.New("the stream's leader or replicas have changed")
		return
	}
	if w.queue.len() == 0 || f.Proved+f.Lost+len(f.Unmatched) > 0 {
		return
	}
	if first := w.queue.at(w.queue.head); first.copies > 0 && !first.stored && first.sequence == w.accounted+1 {
		why.Reason, why.Err = Unstored, fmt.Errorf("the stream answers, but has not stored event %s (%d bytes) and gives no reason, which happens while a cluster moves the stream; if this lasts, see the NATS server's log: "+
			"its disk may be full, or a server on the way may take only smaller messages (max_payload)", first.event.ID, first.size)
	}
}

// unknown returns the messages of the tail that no answer has accounted for since it was read. If an answer
// has named a message that is gone, the message gets its id back, unless that was a duplicate of an event
// that had never been sent.
func (w *Window) unknown(tail []Message) []Message {
	for len(tail) > 0 && tail[0].Sequence <= w.accounted {
		tail = tail[1:]
	}
	for n := w.queue.head; n < w.queue.tail; n++ {
		en := w.queue.at(n)
		at := en.elsewhere
		if en.stored {
			at = en.sequence
		}
		if m := At(tail, at); m != nil && m.Gone && (en.stored || !en.idTaken) {
			m.Gone, m.ID = false, en.event.MessageID()
		}
	}
	return tail
}

// candidates returns the events of the window as candidates for Match. It hashes only the payloads of events
// whose id is in the tail.
func (w *Window) candidates(tail []Message) []Candidate {
	inTail := make(map[string]bool, len(tail))
	for _, m := range tail {
		inTail[m.ID] = true
	}
	events := make([]Candidate, 0, w.queue.len())
	for n := w.queue.head; n < w.queue.tail; n++ {
		en := w.queue.at(n)
		events = append(events, Candidate{
			ID: en.event.MessageID(), Doubtful: w.doubted(en),
			Maybe: en.copies > 0 || en.stored || w.sentEarlier(en.index, en.event.Position.Commit),
		})
		if last := &events[len(events)-1]; inTail[last.ID] {
			last.Evidence = EvidenceOf(&en.event, w.origin.Outbox)
		}
	}
	return events
}

// Overtaken names the first and the last of the events that are not in order, because a foreign message
// took a place between them.
type Overtaken struct{ First, Last *event.Event }

// Accept applies the verdict: every message up to last, the stream's last one, is accounted for then.
// looked is when the leader was asked for last. overtaken is nil if the order was kept; it is valid until
// the next call.
func (w *Window) Accept(v Verdict, last uint64, looked time.Time) (overtaken *Overtaken) {
	// A leader that is behind hides what earlier sessions have stored, so with replicas only a stored event proves the
	// stream's end. If others publish, that can't be awaited (see Ahead), and the end that a refusal has named serves.
	switch {
	case !w.origin.Stream.Replicated:
		w.allLanded(looked)
	case v.Found.Others.Messages > 0 && !w.end.heard.IsZero() && last >= w.end.last:
		w.allLanded(w.end.heard)
	}
	if w.late == lateOver {
		w.writeOff()
	}
	if v.Found.Others.Messages > 0 {
		w.others = traffic{v.Found.Others.Subject, looked}
	}
	for i := range v.Found.Proved {
		if n := v.base + uint64(i); n >= w.queue.head { // it wasn't answered meanwhile
			if sequence, stored := v.Found.Stored[i]; stored {
				en := w.queue.at(n)
				_, hasVersion := v.Found.Versions[i]
				en.inferred = (en.inferred || !en.stored) && !hasVersion
				en.stored, en.sequence, en.sent = true, sequence, time.Time{}
			}
		}
	}
	overtaken = w.disorder(v.base + uint64(v.Found.Proved))
	w.accounted = max(w.accounted, last)
	if w.queue.len() == 0 {
		w.next = w.accounted
	}
	return overtaken
}

// disorder finds the events before end that a later one has overtaken, and has no checkpoint between them. It
// returns nil if there are none, or none that weren't known.
func (w *Window) disorder(end uint64) *Overtaken {
	first, least := end, uint64(math.MaxUint64)
	for n := end; n > w.queue.head; n-- {
		en := w.queue.at(n - 1)
		if !en.stored || en.sequence > least {
			first = n - 1
		}
		if en.stored {
			least = min(least, en.sequence)
		}
	}
	if first >= end {
		return nil
	}
	known := w.queue.at(first).overtook
	for n := first; n < end-1; n++ { // the checkpoint can stop only behind the last one
		w.queue.at(n).overtook = true
	}
	if known {
		return nil
	}
	return &Overtaken{&w.queue.at(first).event, &w.queue.at(end - 1).event}
}

// writeOff notes that no copy sent so far can land any more: late copies had their time, and what landed is
// accounted for. So another shift needn't wait for them again.
func (w *Window) writeOff() {
	for n := w.queue.head; n < w.queue.tail; n++ {
		en := w.queue.at(n)
		en.copies, en.shared = 0, false
	}
	w.unanswered = 0
}

// Refusal says that the stream can never store the first event of the window.
type Refusal struct {
	Index       uint64       // by which the owner knows the event
	Event       *event.Event // valid until Drop
	Reason      string       // for people, and for the row of the event
	DuplicateOf uint64       // the message that has its id: the stream refuses it only within its duplicate window; 0: it is no duplicate
	Late        bool         // late copies of any event must get their time first: see Verdict.Late
}

// Refused returns the first event of the window if the stream can never store it.
func (w *Window) Refused() (r Refusal, ok bool) {
	if w.queue.len() == 0 {
		return r, false
	}
	en := w.queue.at(w.queue.head)
	r = Refusal{Index: en.index, Event: &en.event, Reason: en.refusal}
	if r.Reason == "" && en.elsewhere != 0 && en.elsewhere <= w.accounted {
		r.DuplicateOf = en.elsewhere
		r.Reason = fault.ParkedAsDuplicate.Reason(fmt.Sprintf("message %d of stream %s already has it", en.elsewhere, w.origin.Stream.Name))
	}
	if r.Reason == "" {
		return r, false
	}
	r.Late = w.awaitLate()
	return r, true
}

// Drop removes the first event, which was refused. If a late answer has removed it meanwhile, nothing
// happens.
func (w *Window) Drop(index uint64) {
	if w.queue.len() > 0 && w.queue.at(w.queue.head).index == index {
		w.drop()
	}
}

// ForgetDuplicate lets the first event be sent again, which was refused for its id.
func (w *Window) ForgetDuplicate(index uint64) {
	if w.queue.len() > 0 && w.queue.at(w.queue.head).index == index {
		w.queue.at(w.queue.head).elsewhere = 0
	}
}

// SendAgain opens the window again. What is left in it must be sent again, behind the last message that is
// accounted for. That can be later than the last message that was read, since answers have come meanwhile. If an event
// was skipped meanwhile, the window stays broken until late copies had their time.
func (w *Window) SendAgain(s Stream) {
	if w.Configure(s); w.late == lateWaiting {
		return
	}
	w.round++
	w.next = w.accounted
	w.state, w.why = Alone, nil
}

// Next returns the first event with this number or a higher one that must be sent again; nil: there is
// none, or it can't be sent now. If wait is true, it can be sent once the one before it is stored. The event
// is valid until the next call.
func (w *Window) Next(from uint64) (number uint64, e *event.Event, wait bool) {
	if w.state == Broken {
		return 0, nil, false
	}
	for n := max(from, w.queue.head); n < w.queue.tail; n++ {
		if en := w.queue.at(n); !en.stored {
			if w.state == Alone && from > w.queue.head && !w.queue.at(from-1).stored {
				return 0, nil, true
			}
			return n, &en.event, false
		}
	}
	return 0, nil, false
}

// PlaceAgain gives the event its new sequence. Its answer will name it, since it is in doubt to which
// events the answers without a name belong.
func (w *Window) PlaceAgain(number uint64, now time.Time) Copy { return w.place(number, now, true) }

// Ahead returns the first event without a known place that may be sent before the stream is read; nil: there is
// none. That is so while others publish on subjects of their own, who could be quicker each time the stream is
// read first. No copy may be under way: what stands between then is no event of this window.
func (w *Window) Ahead(now time.Time) (number uint64, e *event.Event) {
	if w.state != Broken || w.why.Reason != OutOfOrder && w.why.Reason != Crowded || w.Others(now) == "" || w.unanswered > 0 || w.earlierMayLand() {
		return 0, nil
	}
	for n := w.queue.head; n < w.queue.tail; n++ {
		if en := w.queue.at(n); !en.stored && en.elsewhere <= w.accounted {
			return n, &en.event
		}
	}
	return 0, nil
}

// PlaceAhead gives that event the place behind the stream's last message. Its answer only proves which message
// is the event's: the event counts as stored once the stream was read up to there.
func (w *Window) PlaceAhead(number, last uint64, now time.Time) Copy {
	w.next = last
	c := w.place(number, now, true)
	w.round++
	return c
}

// Unfit says that no message can carry the event any more, because limits were lowered since it was sent.
func (w *Window) Unfit(number uint64, err error) {
	w.queue.at(number).refusal = err.Error()
	w.Break(Refused, err)
}
