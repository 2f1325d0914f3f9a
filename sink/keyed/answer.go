package keyed

import (
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// answerWait is how long to wait for a stream's answer before treating the message as lost.
const answerWait = 5 * time.Second

// These are JetStream's error codes. Source: server/errors.json in nats-server.
const (
	codeIDInProcess = 10158
	codeTTLDisabled = 10166
)

var (
	// ErrSilence says that no stream has answered a message in time.
	ErrSilence      = fmt.Errorf("no answer from a stream for %s", answerWait)
	errNoResponders = &fault.Error{What: "no stream listens on the subject at present",
		Remedy: "check that a stream has the subject, and that its servers and any leaf node on the way are running"}
)

// RefusedError is a stream's answer that it hasn't stored a message. Depending on Code, a retry may succeed.
type RefusedError struct {
	Stream, Text string
	Code         int
}

func (e *RefusedError) Error() string {
	if e.Code == codeIDInProcess {
		return fmt.Sprintf("stream %s has the message's id and not the message: that ends with its duplicate window at the latest", e.Stream)
	}
	return fmt.Sprintf("stream %s refuses the message: %s (JetStream error %d)", e.Stream, e.Text, e.Code)
}

// Stored describes an event that a stream has stored. The zero value means that no event was stored.
type Stored struct {
	Message  *Message
	Stream   string
	Sequence uint64
	// Sent is the time of the event's last transmission. It is zero if the stream already had the event from an earlier session.
	Sent time.Time
}

// ack is a stream's positive answer, with the sequence at which it stored the message.
type ack struct {
	stream      string
	sequence    uint64
	isDuplicate bool
	// isOfLatestCopy is true if the ack answers the latest attempt to send the event, and doesn't say "duplicate".
	isOfLatestCopy bool
}

type keyInStream struct {
	key    uint64
	stream string
}

// progress describes a stream's latest ack: when it arrived, and when the acknowledged message was sent.
type progress struct{ at, sentAt time.Time }

// Answer handles a stream's answer to a message. If the event is now stored, Answer returns it.
//
// An event may have been sent several times. An ack counts for any attempt that had the current message id. A refusal counts
// only for the latest attempt.
func (w *Window) Answer(to window.Reply, a window.Ack, now time.Time) Stored {
	switch en := w.find(to.Number); {
	case en == nil, en.state == refused, en.uncheckedAck != nil, to.Round <= en.renamed, to.Round > en.copies:
	case a.Code == 0:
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
	if s := en.expected.named(string(answer.Stream)); s != nil && !w.mayBeDeleted(s) {
		mayBeDropped := en.mayBeDropped || w.mayHaveStrayed(en, s)
		return w.accept(en, a, s, mayBeDropped && !a.isOfLatestCopy, now)
	}
	a.stream = string(answer.Stream)
	en.uncheckedAck = new(a)
	en.foundNoStream = false
	// The ack comes from an unexpected or possibly recreated stream, which may have dropped the message for lack of a consumer.
	// Events with similar subjects would run the same risk. Hold them back until we have read that stream's settings.
	w.markStale(en.expected)
	w.becomeWaiting(en).hasNewAck = true
	w.hasQuestions = true
	return Stored{}
}

// accept handles an ack from the stream s, and normally returns the event as stored. The caller sets isUnchecked if it can't be
// sure that the message had a consumer.
//
// In two cases, accept has the event sent again with a new message id. If isUnchecked is set and the stream has interest
// retention, the message may have been dropped. If the event is stored before the previous event of its aggregate, it is out of
// order.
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
	hadTurn := en.hasTurn()
	w.finish(en)
	if en.hasFailed {
		w.releaseFollowers(en, hadTurn, now)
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

// mayHaveStrayed reports whether an earlier session may have sent the event to the stream s unknowingly, through a NATS subject mapping.
//
// That matters if s has interest retention. Without a consumer, it drops a message but remembers its id. A "duplicate" ack then
// doesn't prove that the event was kept. An id with a suffix is exempt, since an event gets one only after its stream has been
// read.
func (w *Window) mayHaveStrayed(en *entry, s *route.Stream) bool {
	return w.mayRepeat(en) && en.suffix == 0 && !s.Has(en.message.Subject)
}

// noteSequence remembers at which sequence the event was stored. It reports whether the event is out of order: stored before
// the previous event of its aggregate.
//
// For example, the stream has events A, B and C, and the relay resends them after a crash. If NATS has forgotten only A's
// message id, it stores A again, and answers "duplicate" for B and C. Consumers would see the oldest event last, so B and C
// must also be stored again.
func (w *Window) noteSequence(en *entry, a ack, stream string) (previous uint64, isBehind bool) {
	if !w.mayRepeat(en) {
		// No earlier session has sent this event or any later one, so their order needs no check. If all older events are
		// finished, discard the remembered sequences.
		if en.number == w.head {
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

// NoResponders handles the server's notice that nobody received a message. The stream is looked up again before the retry,
// since it may come back with other settings.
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

// Tick schedules a retry for each message whose answer is overdue. A message gets more time while it is still in transit, or
// while its stream is still answering earlier messages.
//
// The argument "arrived" is a cutoff: every message that was sent before it has reached the server, or is lost.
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

// isStreamBehind reports whether one of the event's streams is still busy acknowledging earlier messages.
func (w *Window) isStreamBehind(en *entry, now time.Time) bool {
	return slices.ContainsFunc(en.expected, func(s *route.Stream) bool {
		heard := w.heard[s.Name]
		return !heard.sentAt.After(en.sentAt) && now.Sub(heard.at) <= answerWait
	})
}

// Disconnect schedules a retry of all unanswered events. All streams must be looked up again, since a restart of NATS deletes
// those that are stored in memory.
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
