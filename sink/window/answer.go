package window

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"outbox-relay/sink/route"
)

// Ack is a stream's answer to a publish. If Code is 0, the message is in the stream at Sequence, from this
// publish or an earlier one. Its bytes are valid only during the call that gets it.
type Ack struct {
	Stream    []byte
	Domain    []byte // of JetStream; empty: there is none, or the answer doesn't say
	Sequence  uint64 // where the message is; 0 in an error
	Duplicate bool   // the stream already had a message with this id, and stored nothing
	Code      int    // JetStream's error code; 0: no error
	Text      string // of the error
}

// Codes that say that the message doesn't follow the one that it must follow. A replicated stream uses the
// second one.
// Source: nats-server, server/errors.json.
const (
	codeWrongLastSequence         = 10071
	codeWrongLastSequenceConstant = 10164
)

// reason returns why this error breaks the window.
func (a *Ack) reason() Reason {
	if a.Code == codeWrongLastSequence || a.Code == codeWrongLastSequenceConstant {
		return OutOfOrder
	}
	return Refused
}

// isBehind reports whether the error names a last sequence below one that the stream has had. In nats-server 2.10, a purge
// during publishes can set that sequence back. The stream then refuses every event until the server restarts.
// Source: stream.purge in nats-server 2.10.27, server/stream.go.
func (a *Ack) isBehind(known uint64) bool {
	last, isNamed := a.lastSequence()
	return isNamed && last < known
}

// lastSequence returns the stream's last sequence, if the error names it.
func (a *Ack) lastSequence() (last uint64, isNamed bool) {
	if a.Code != codeWrongLastSequence {
		return 0, false
	}
	last, err := strconv.ParseUint(strings.TrimPrefix(a.Text, "wrong last sequence: "), 10, 64)
	return last, err == nil
}

// streamEnd is the last sequence that a refusal has named. Unlike the stream's state, it isn't behind after a change of leader.
type streamEnd struct {
	last  uint64
	heard time.Time // zero: no refusal has named one
}

// shared is a run of copies whose answers all come on one subject, which costs the server less than a
// subject for each. They were sent with consecutive sequences, so the sequence in a good answer says which
// event it belongs to. Any other answer names no event. There is only one such run at a time.
type shared struct {
	round      uint64 // the sending of the window that the run belongs to
	begin, end uint64 // the numbers of its first event, and one past its last
	sequence   uint64 // at which its first event is to be stored; the others follow
	pending    int    // copies that are not answered yet
	refused    bool   // some answer was not a good one, so some event may have been refused
}

// shares reports whether the answer to the next event may come on the shared subject. number is that
// event's. It must continue the run, or begin a new one once no event of the old run is left in the window.
func (w *Window) shares(number uint64) bool {
	s := &w.shared
	if s.end <= w.queue.head {
		*s = shared{round: w.round, begin: number, end: number, sequence: w.next + 1}
	}
	return s.round == w.round && s.end == number
}

// event returns the number of the event that was to be stored at the sequence; ok is false if there is none
// in the run.
func (s *shared) event(sequence uint64) (number uint64, ok bool) {
	number = s.begin + (sequence - s.sequence)
	return number, sequence >= s.sequence && number < s.end
}

// Answer takes the stream's answer to a copy. now is when it came.
func (w *Window) Answer(to Reply, a Ack, now time.Time) {
	if to.Named && !w.queue.has(to.Number) {
		return
	}
	// Our stream may still answer this copy, and may have refused it: nobody knows.
	if !w.ours(a) {
		w.shared.refused = w.shared.refused || !to.Named && to.Round == w.shared.round
		w.Break(w.complaint(a, 0))
		return
	}
	w.active, w.heard = now, now
	if last, isNamed := a.lastSequence(); isNamed {
		w.end = streamEnd{last, now}
	}
	switch {
	case to.Named:
		w.judge(w.queue.at(to.Number), a, to.Round)
	case to.Round == w.shared.round && w.shared.begin < w.shared.end:
		w.answerShared(a)
	}
}

// NoAnswer takes anything that came instead of the stream's answer. What became of the copy stays unknown,
// so the window breaks.
func (w *Window) NoAnswer(to Reply, reason Reason, err error) {
	if to.Named && w.queue.has(to.Number) || !to.Named && to.Round == w.round {
		w.Break(reason, err)
	}
}

// judge takes an answer that is known to belong to a copy of the event. A good answer to a copy of an
// earlier round still proves which message is the event's, even if that message is gone by now.
func (w *Window) judge(en *entry, a Ack, round uint64) {
	if round >= en.since {
		w.answered(en)
	}
	if a.Duplicate && en.sends == 1 && !w.origin.InTransit.includes(en.index, en.event.Position.Commit) {
		en.idTaken = true
	}
	switch {
	case round == w.round:
		w.take(en, a)
	case w.good(a) && a.Sequence > w.accounted:
		en.elsewhere = a.Sequence
	}
}

// answered counts one copy of the event as answered.
func (w *Window) answered(en *entry) {
	if en.copies > 0 {
		en.copies--
		w.unanswered--
	}
}

// take judges the answer to the latest copy of an event: it is stored at the sequence that it was sent for,
// or the window breaks. A duplicate breaks it even at that sequence: the server has compared only the id, so the
// message must be read.
func (w *Window) take(en *entry, a Ack) {
	reason, err := w.complaint(a, en.sequence)
	if err == nil {
		en.stored = true
		w.allLanded(w.heard)
		if w.state == Alone && !w.isOneAtATime(w.heard) {
			w.state = Sending
		}
		return
	}
	switch {
	case route.IsFinalRefusal(a.Code, a.Text):
		en.refusal = fmt.Sprintf("the stream refuses it: %s (JetStream error %d)", a.Text, a.Code)
	case reason == Duplicate:
		if en.elsewhere = a.Sequence; a.Duplicate && a.Sequence <= w.accounted {
			err = w.describeReusedID(en)
		}
	}
	w.Break(reason, err)
}

// describeReusedID describes an event whose id an older message has. Leaving it out shifts the events after it, so the copies of
// an earlier session get their time first.
func (w *Window) describeReusedID(en *entry) error {
	err := fmt.Errorf("row %s reuses the id of message %d within the duplicate window", en.event.ID, en.elsewhere)
	if left := w.origin.InTransit.Until.Sub(w.heard); left > 0 && w.sentEarlier(en.index, en.event.Position.Commit) {
		return fmt.Errorf("%w: waiting %s for messages of earlier sessions", err, left.Round(time.Second))
	}
	return err
}

// answerShared takes an answer that came on the shared subject. A good answer belongs to the event that was
// to be stored at its sequence, since no other message of the run fits there. The sequence of a duplicate
// is that of an older message, and says nothing about the event. Once all copies are answered, none can
// land any more, whichever of them were refused.
func (w *Window) answerShared(a Ack) {
	s := &w.shared
	s.pending--
	number, ok := s.event(a.Sequence)
	switch {
	case !ok || !w.good(a) || a.Duplicate: // whose it is will be known when it comes again
		s.refused = true
		if s.round == w.round {
			w.Break(w.complaint(a, 0))
		}
	case w.queue.has(number):
		en := w.queue.at(number)
		en.shared = false
		w.judge(en, a, s.round)
	}
	if !s.refused || s.pending != 0 {
		return
	}
	for n := max(w.queue.head, s.begin); n < s.end; n++ { // whichever were refused: all are answered
		if en := w.queue.at(n); en.shared {
			en.shared = false
			w.answered(en)
		}
	}
}

// doubted reports whether nobody knows if the event was stored or refused. Either another publisher may have taken
// its place, or its only copy without an answer shared the subject, and some answers there were refusals.
func (w *Window) doubted(en *entry) bool {
	return !en.stored && (w.isOneAtATime(w.heard) || en.shared && en.copies == 1 && w.shared.refused)
}

// ours reports whether the answer comes from our stream. Errors don't name the domain.
func (w *Window) ours(a Ack) bool {
	s := &w.origin.Stream
	return string(a.Stream) == s.Name && (a.Code != 0 || string(a.Domain) == s.Domain)
}

// good reports whether the answer says that our stream has the message.
func (w *Window) good(a Ack) bool { return a.Code == 0 && w.ours(a) }

// complaint returns what is wrong with the answer to a copy that was to be stored at the sequence; nil:
// nothing.
func (w *Window) complaint(a Ack, sequence uint64) (Reason, error) {
	s := &w.origin.Stream
	switch {
	case !w.ours(a):
		return Misrouted, fmt.Errorf("a publish was answered by stream %q of domain %q instead of %q of %q", a.Stream, a.Domain, s.Name, s.Domain)
	case a.Code != 0 && !s.Replicated && a.isBehind(w.accounted):
		return OutOfOrder, fmt.Errorf("the stream refuses a message: %s (JetStream error %d), although it had reached %d: if this lasts, restart the NATS server", a.Text, a.Code, w.accounted)
	case a.Code != 0:
		return a.reason(), &refusedError{code: a.Code, text: a.Text}
	case a.Duplicate:
		return Duplicate, fmt.Errorf("message %d already has the event's id: comparing them", a.Sequence)
	case a.Sequence != sequence:
		return Duplicate, fmt.Errorf("a message is stored at sequence %d, where it was not expected", a.Sequence)
	}
	return "", nil
}
