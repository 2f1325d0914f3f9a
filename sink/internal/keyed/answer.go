package keyed

import (
	"errors"
	"fmt"
	"time"

	"outbox-relay/internal/base/route"
	"outbox-relay/sink/window"
)

// answerWait is how long a stream may be silent before a copy counts as lost.
const answerWait = 5 * time.Second

// Source: nats-server, server/errors.json.
const codeIDInProcess, codeTTLDisabled = 10158, 10166

var (
	// ErrSilence says that a copy got no answer.
	ErrSilence      = fmt.Errorf("no answer from a stream for %s", answerWait)
	errNoResponders = errors.New("no stream listens on the subject at present")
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
	Message   *Message
	Stream    string
	Sequence  uint64
	Sent      time.Time // of its latest copy; zero: an earlier session has stored it
	duplicate bool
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
		return w.takeAck(en, a, now)
	case en.state != sent, to.Round != en.copies:
	case route.IsFinalRefusal(a.Code, a.Text), a.Code == codeTTLDisabled:
		en.state, en.cause = refused, &RefusedError{string(a.Stream), a.Text, a.Code}
	default:
		en.retryLater(&RefusedError{string(a.Stream), a.Text, a.Code}, now)
	}
	return Stored{}
}

func (w *Window) takeAck(en *entry, a window.Ack, now time.Time) Stored {
	s := Stored{Message: &en.message, Stream: en.stream, Sequence: a.Sequence, Sent: en.sentAt, duplicate: a.Duplicate}
	if a.Duplicate && en.copies == 1 {
		s.Sent = time.Time{}
	}
	if string(a.Stream) != en.stream {
		s.Stream = string(a.Stream)
		en.uncheckedAck = new(s)
		w.routes.forget(en.stream)
		w.becomeUnrouted(en)
		return Stored{}
	}
	w.heard[s.Stream] = progress{now, en.sentAt}
	return w.accept(en, s)
}

// accept finishes an acknowledged event, unless its message is older than that of its key's previous event. A restarted NATS forgets the
// ids of consumed messages only, so the aggregate would end as 1 2 3 1. With another id, the event is stored again after that one.
func (w *Window) accept(en *entry, s Stored) Stored {
	if m := &en.message; m.Index < uint64(w.earlier.Events) && m.Event.Position.Commit < w.earlier.End {
		at := keyInStream{en.key, s.Stream}
		if previous := w.sequences[at]; s.duplicate && s.Sequence < previous && en.suffix != previous {
			w.sendWithSuffix(en, previous)
			return Stored{}
		}
		w.sequences[at] = s.Sequence
	} else if en.number == w.head && w.sequences != nil { // no later event can repeat
		w.earlier, w.sequences = window.InTransit{}, nil
	}
	w.finish(en)
	return s
}

func (w *Window) sendWithSuffix(en *entry, suffix uint64) {
	en.suffix, en.renamed = suffix, en.copies
	w.dispatch(en)
}

// NoResponders takes the server's notice that nobody has got a copy. The stream may come back with other settings.
func (w *Window) NoResponders(to window.Reply, now time.Time) {
	if en := w.find(to.Number); en != nil && en.state == sent && to.Round == en.copies {
		w.routes.forget(en.stream)
		en.retryLater(errNoResponders, now)
	}
}

// Tick ends the attempts whose answers are overdue. Copies that were sent before arrived have reached the server, or are lost. A copy gets
// more time while it is on its way, and while its stream still answers earlier ones.
func (w *Window) Tick(now, arrived time.Time) {
	isAnyMissing := false
	for _, en := range w.entries {
		if en == nil {
			continue
		}
		isAnyMissing = isAnyMissing || en.lacksStream()
		switch heard := w.heard[en.stream]; {
		case en.state != sent:
		case en.sentAt.After(arrived):
			en.due = now.Add(answerWait)
		case now.After(en.due) && (heard.sentAt.After(en.sentAt) || now.Sub(heard.at) > answerWait):
			en.retryLater(ErrSilence, now)
		}
	}
	if r := &w.routes; !isAnyMissing && now.Sub(r.lastParked) > streamWait {
		r.missingSince = time.Time{}
	}
}

// Disconnect ends every attempt. It forgets the streams, since a restart of NATS removes those in memory.
func (w *Window) Disconnect(cause error, now time.Time) {
	w.routes = routes{aliases: w.routes.aliases, missing: map[string]absence{}}
	for _, en := range w.entries {
		if en != nil && en.state != queued && en.state != refused {
			en.failures = 0
			en.retryLater(cause, now)
		}
	}
}
