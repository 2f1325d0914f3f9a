package keyed

import (
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/window"
)

// answerWait is how long a stream may be silent before a copy counts as lost.
const answerWait = 5 * time.Second

// Source: nats-server, server/errors.json.
const (
	codeIDInProcess = 10158
	codeTTLDisabled = 10166
)

var (
	// ErrSilence says that a copy got no answer.
	ErrSilence      = fmt.Errorf("no answer from a stream for %s", answerWait)
	errNoResponders = &fault.Error{What: "no stream listens on the subject at present",
		Remedy: "check that a stream has the subject, and that its servers and any leaf node on the way are running"}
)

// RefusedError is an answer that neither stores a message nor rules that out.
type RefusedError struct {
	Stream, Text string
	Code         int
}

func (e *RefusedError) Error() string {
	if e.Code == 0 || e.Code == codeIDInProcess {
		return fmt.Sprintf("stream %s has the message's id and not the message: that ends with its duplicate window at the latest", e.Stream)
	}
	return fmt.Sprintf("stream %s refuses the message: %s (JetStream error %d)", e.Stream, e.Text, e.Code)
}

// Stored is an event that a stream has. The zero value is none.
type Stored struct {
	Message  *Message
	Stream   string
	Sequence uint64
	Sent     time.Time // of its latest copy; zero: an earlier session has stored it
}

// ack is an answer with a sequence.
type ack struct {
	stream      string
	sequence    uint64
	isDuplicate bool
	// isOfLatestCopy says that the latest copy is the one that got the sequence.
	isOfLatestCopy bool
}

type keyInStream struct {
	key    uint64
	stream string
}

// progress is the latest ack of a stream: when it came, and when its copy was sent.
type progress struct{ at, sentAt time.Time }

// Answer takes a stream's answer to a copy. A good ack counts for any copy with the present id, and other answers only for the latest one.
// With replicas, nats-server 2.10 answers "duplicate" with sequence 0 for a message that it may never store.
func (w *Window) Answer(to window.Reply, a window.Ack, now time.Time) Stored {
	switch en := w.find(to.Number); {
	case en == nil, en.state == refused, en.uncheckedAck != nil, to.Round <= en.renamed, to.Round > en.copies:
	case a.Code == 0 && a.Sequence > 0:
		return w.takeAck(en, to.Round, a, now)
	case en.state != sent, to.Round != en.copies:
	case route.IsFinalRefusal(a.Code, a.Text), a.Code == codeTTLDisabled:
		en.noteAnswered()
		en.becomeRefused(&RefusedError{string(a.Stream), a.Text, a.Code})
	default:
		en.noteAnswered()
		if len(en.expected) == 0 {
			w.newMappings = append(w.newMappings, route.Mapping{Subject: en.message.Pattern, Stream: string(a.Stream)})
		}
		w.retryLater(en, &RefusedError{string(a.Stream), a.Text, a.Code}, now)
	}
	return Stored{}
}

func (w *Window) takeAck(en *entry, round uint64, answer window.Ack, now time.Time) Stored {
	en.noteAnswered()
	a := ack{sequence: answer.Sequence, isDuplicate: answer.Duplicate, isOfLatestCopy: round == en.copies && !answer.Duplicate}
	if s := en.expected.named(string(answer.Stream)); s != nil {
		mayBeDropped := en.mayBeDropped || w.mayHaveStrayed(en, s)
		return w.accept(en, a, s, mayBeDropped && !a.isOfLatestCopy, now)
	}
	a.stream = string(answer.Stream)
	en.uncheckedAck = new(a)
	en.foundNoStream = false
	w.markStale(en.expected) // the lane's other events would go to the unchecked stream, too
	w.becomeWaiting(en).hasNewAck = true
	w.hasQuestions = true
	return Stored{}
}

// accept finishes an acknowledged event, unless it must be stored again with another id. isUnchecked says that nobody has
// checked the consumers before the stored copy was sent: a stream with interest retention may have dropped it and kept its id.
func (w *Window) accept(en *entry, a ack, s *route.Stream, isUnchecked bool, now time.Time) Stored {
	w.heard[s.Name] = progress{now, en.sentAt}
	w.noteAck(en, s, now)
	if isUnchecked && s.NeedsInterest {
		w.sendWithSuffix(en, max(a.sequence, en.suffix+1))
		return Stored{}
	}
	if previous, isBehind := w.noteSequence(en, a, s.Name); isBehind {
		w.sendWithSuffix(en, previous)
		return Stored{}
	}
	w.finish(en)
	if en.hasFailed {
		w.releaseFollowers(en, now)
	}
	stored := Stored{Message: &en.message, Stream: s.Name, Sequence: a.sequence, Sent: en.sentAt}
	if a.isDuplicate && en.copies == 1 {
		stored.Sent = time.Time{}
	}
	return stored
}

// mayRepeat reports whether an earlier session may have sent the event.
func (w *Window) mayRepeat(en *entry) bool {
	return en.message.Index < uint64(w.earlier.Events) && en.message.Event.Position.Commit < w.earlier.End
}

// mayHaveStrayed reports whether a mapping may have led a copy of an earlier session to the stream, before that session knew of it.
// A mapping with partitions does so with a whole window of events. An id with a suffix is sent only once its stream is known.
func (w *Window) mayHaveStrayed(en *entry, s *route.Stream) bool {
	return w.mayRepeat(en) && en.suffix == 0 && !s.Has(en.message.Subject)
}

// noteSequence reports whether the event's message is older than that of its key's previous event. A restarted NATS forgets the
// ids of consumed messages only, so the aggregate would end as 1 2 3 1.
func (w *Window) noteSequence(en *entry, a ack, stream string) (previous uint64, isBehind bool) {
	if !w.mayRepeat(en) {
		if en.number == w.head { // no later event can repeat
			w.earlier = window.InTransit{}
			w.sequences = nil
		}
		return 0, false
	}
	at := keyInStream{en.key, stream}
	previous = w.sequences[at]
	if a.isDuplicate && a.sequence < previous && en.suffix != previous {
		return previous, true
	}
	w.sequences[at] = a.sequence
	return previous, false
}

func (w *Window) sendWithSuffix(en *entry, suffix uint64) {
	en.suffix = suffix
	en.renamed = en.copies
	en.mayBeDropped = false
	w.becomeReady(en)
}

// NoResponders takes the server's notice that nobody has got a copy. The stream may come back with other settings.
func (w *Window) NoResponders(to window.Reply, now time.Time) {
	if en := w.find(to.Number); en != nil && en.state == sent && to.Round == en.copies {
		w.retryUnanswered(en, errNoResponders, now)
	}
}

func (w *Window) retryUnanswered(en *entry, cause error, now time.Time) {
	w.markStale(en.expected)
	en.noteUnanswered()
	w.retryLater(en, cause, now)
}

// Tick ends the attempts whose answers are overdue. Copies that were sent before arrived have reached the server, or are lost. A copy gets
// more time while it is on its way, and while its stream still answers earlier ones.
func (w *Window) Tick(now, arrived time.Time) {
	for _, en := range w.entries {
		switch {
		case en == nil, en.state != sent:
		case en.sentAt.After(arrived):
			en.answerDue = now.Add(answerWait)
		case now.After(en.answerDue) && !w.isStreamBehind(en, now):
			w.retryUnanswered(en, ErrSilence, now)
		}
	}
	w.endStreamWait(now)
}

// isStreamBehind reports whether a stream of the event is still answering copies that were sent before the event's.
func (w *Window) isStreamBehind(en *entry, now time.Time) bool {
	return slices.ContainsFunc(en.expected, func(s *route.Stream) bool {
		heard := w.heard[s.Name]
		return !heard.sentAt.After(en.sentAt) && now.Sub(heard.at) <= answerWait
	})
}

// Disconnect ends every attempt. All streams need a lookup, since a restart of NATS removes those in memory.
func (w *Window) Disconnect(cause error, now time.Time) {
	w.markStale(w.streams)
	w.missingSince = time.Time{}
	for _, l := range w.lanes {
		l.resetBackoff()
		l.unansweredBelow = 0
		l.isGivenUp = false
	}
	for _, en := range w.entries {
		if en != nil && en.state != queued && en.state != refused {
			w.retryLater(en, cause, now)
		}
	}
}
