package keyed

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/route"
)

const (
	// streamWait is how long subjects may lack a stream, while another one has one, before their events are parked.
	streamWait = time.Minute
	// maxSubjects bounds each map of subjects, since every aggregate can have a subject of its own.
	maxSubjects = 8192
)

// routes is the knowledge of streams and subjects.
type routes struct {
	streams []*route.Stream
	// aliases names the stream that has acknowledged a subject which isn't its own: NATS can map subjects, and import them from other accounts.
	aliases map[string]string
	missing map[string]absence // the subjects that no stream has
	// missingSince is when streamWait began, for all such subjects; zero: it isn't running.
	missingSince, lastParked time.Time
}

// absence says how far a subject without a stream has come.
type absence uint8

const (
	untried absence = iota
	tried           // one copy was sent, in case NATS maps the subject; plain subscribers would get each additional one
	givenUp         // its events are parked
)

func (r *routes) find(subject string) *route.Stream {
	alias := r.aliases[subject]
	for _, s := range r.streams {
		if s.Name == alias || alias == "" && s.Has(subject) {
			return s
		}
	}
	return nil
}

func (r *routes) forget(name string) {
	r.streams = slices.DeleteFunc(r.streams, func(s *route.Stream) bool { return s.Name == name })
}

func putBounded[T any](subjects map[string]T, subject string, value T) {
	if len(subjects) >= maxSubjects {
		clear(subjects)
	}
	subjects[subject] = value
}

// Streams returns the streams that were looked up for events. The owner reads them again now and then.
func (w *Window) Streams() []*route.Stream { return slices.Clone(w.routes.streams) }

// UpdateStream takes a stream's present settings. They come first, since a subject can have moved there from another stream.
func (w *Window) UpdateStream(s *route.Stream) {
	w.routes.forget(s.Name)
	w.routes.streams = slices.Insert(w.routes.streams, 0, s)
}

// Question asks for the stream with a name or, if Stream is empty, for the one that has the subject.
type Question struct {
	Stream, Subject string
	number          uint64
}

func (w *Window) makeQuestion(en *entry) Question {
	q := Question{w.routes.aliases[en.message.Subject], en.message.Subject, en.number}
	if en.uncheckedAck != nil {
		q.Stream = en.uncheckedAck.Stream
	}
	return q
}

// ListQuestions returns the lookups that are due. Their answers must be read after this call, so that none is older than its event.
func (w *Window) ListQuestions(now time.Time) (due []Question) {
	w.hasUnrouted = false
	for _, en := range w.entries {
		if en != nil && en.state == unrouted && !now.Before(en.due) {
			due = append(due, w.makeQuestion(en))
		}
	}
	return due
}

// Resolve takes the result of a lookup: a stream, route.ErrNoStream, or why it has failed.
func (w *Window) Resolve(q Question, s *route.Stream, err error, now time.Time) Stored {
	en := w.find(q.number)
	switch {
	case en == nil, en.state != unrouted, w.makeQuestion(en) != q:
		return Stored{}
	case errors.Is(err, route.ErrNoStream):
		w.handleMissingStream(en, now)
		return Stored{}
	case err != nil:
		en.retryLater(err, now)
		return Stored{}
	}
	w.UpdateStream(s)
	delete(w.routes.missing, q.Subject)
	if en.uncheckedAck != nil {
		return w.checkAck(en, s)
	}
	if err := s.Check(q.Subject); err != nil {
		en.retryLater(err, now)
	} else {
		w.becomeReady(en, s.Name)
	}
	return Stored{}
}

// checkAck judges an ack by the settings of the stream that has sent it. A stream with interest retention may have dropped the message and
// kept its id, even if it has a consumer by now.
func (w *Window) checkAck(en *entry, s *route.Stream) Stored {
	ack, subject := *en.uncheckedAck, en.message.Subject
	en.uncheckedAck = nil
	if delete(w.routes.aliases, subject); !s.Has(subject) {
		putBounded(w.routes.aliases, subject, s.Name)
	}
	if s.NeedsInterest {
		w.sendWithSuffix(en, ack.Sequence)
		return Stored{}
	}
	return w.accept(en, ack)
}

func (w *Window) handleMissingStream(en *entry, now time.Time) {
	r, subject := &w.routes, en.message.Subject
	if stale := r.find(subject); stale != nil {
		r.forget(stale.Name)
	}
	known := r.missing[subject]
	putBounded(r.missing, subject, max(known, tried))
	// While events are parked, no copy is tried: with a subject for each event, each would wait for its own silence.
	if known == untried && en.copies == 0 && now.Sub(r.lastParked) > streamWait {
		w.becomeReady(en, "")
		return
	}
	en.retryLater(route.ErrNoStream, now)
}

func (en *entry) lacksStream() bool {
	return en.state == unrouted && en.uncheckedAck == nil && errors.Is(en.cause, route.ErrNoStream)
}

// JudgeMissingStream refuses the oldest event if its subject has lacked a stream for long enough. othersHaveStream says that another subject
// of the outbox has one. Without that, nothing is parked: a deploy can come before its streams.
func (w *Window) JudgeMissingStream(othersHaveStream bool, now time.Time) {
	r, en := &w.routes, w.find(w.head)
	switch {
	case en == nil, !en.lacksStream():
	case !othersHaveStream:
		r.missingSince = time.Time{}
	case r.missing[en.message.Subject] == givenUp:
		en.refuseWithoutStream()
	case r.missingSince.IsZero():
		r.missingSince = now
	case now.Sub(r.missingSince) >= streamWait:
		putBounded(r.missing, en.message.Subject, givenUp)
		r.lastParked = now
		en.refuseWithoutStream()
	}
}

func (en *entry) refuseWithoutStream() {
	en.state, en.cause = refused, fmt.Errorf("no stream has the %s, although other subjects of the outbox have one", quote.Subject(en.message.Subject))
}
