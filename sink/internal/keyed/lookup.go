package keyed

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
)

// Question is a stream lookup that the Window asks its caller to make. The caller reads the streams whose subjects overlap
// q.Pattern, and the streams that q.Streams names.
type Question struct {
	Pattern string
	Streams []string
}

// Result is the answer to a Question.
type Result struct {
	Readings []Reading
	// Err says why the streams of the pattern could not be listed.
	Err error
}

// ListQuestions returns the stream lookups that the caller should make now, starting with the one for the oldest event. The
// caller must ask NATS, not a cache: the Window relies on each result being newer than the events that wait for it.
func (w *Window) ListQuestions(now time.Time) (due []Question) {
	w.hasQuestions = false
	for _, en := range w.entries {
		if en == nil || en.state != waiting || en.lane.waiting[0] != en {
			continue
		}
		if l := en.lane; l.hasNewAck || !now.Before(l.due) {
			due = append(due, w.ask(l, en.message.Pattern))
		}
	}
	return due
}

func (w *Window) ask(l *lane, pattern string) Question {
	l.hasNewAck = false
	var names []string
	for _, s := range slices.Concat(w.streams, w.stale) {
		if s.Overlaps(pattern) {
			names = append(names, s.Name)
		}
	}
	for _, m := range l.mapped {
		names = append(names, m.Stream)
	}
	for _, en := range l.waiting {
		en.isAsked = true
		if en.uncheckedAck != nil {
			names = append(names, en.uncheckedAck.stream)
		}
	}
	slices.Sort(names)
	return Question{Pattern: pattern, Streams: slices.Compact(names)}
}

// Resolve applies the result of a stream lookup to the events that were waiting for it.
//
// Some of them may already have an ack from an unexpected stream, which couldn't be trusted without that stream's settings.
// Resolve returns those that are now accepted as stored.
func (w *Window) Resolve(q Question, result Result, now time.Time) (stored []Stored) {
	for _, r := range result.Readings {
		w.UpdateStream(r)
	}
	l := w.lanes[q.Pattern]
	if l == nil {
		return nil
	}
	for _, en := range slices.Clone(l.waiting) {
		if en.uncheckedAck == nil || !en.isAsked {
			continue
		}
		if s := w.checkAck(en, result, now); s.Message != nil {
			stored = append(stored, s)
		}
	}
	var candidates []*entry
	failure := result.findFailure()
	for _, en := range slices.Clone(l.waiting) {
		if en.uncheckedAck == nil && w.routeWaiting(en, failure) && !en.isAboutToBeParked() {
			candidates = append(candidates, en)
		}
	}
	if now.Before(l.due) {
		return stored
	}
	l.pause(now)
	l.rounds++
	if l.turn == nil && !l.hasNewAck && len(candidates) > 0 {
		w.giveTurn(l, candidates)
	}
	return stored
}

// findFailure returns an error that may have hidden a stream from the lookup, or nil. It prefers a transient error.
func (r Result) findFailure() error {
	failure := r.Err
	for _, reading := range r.Readings {
		if !route.IsTransient(failure) && !errors.Is(reading.Err, route.ErrNotInAccount) {
			failure = cmp.Or(reading.Err, failure)
		}
	}
	return failure
}

// routeWaiting decides what happens to a waiting event after a stream lookup.
//
// If a stream is ready for the event, and the event has never failed, it is sent. If sending could lose the event, it keeps
// waiting. Otherwise the event has failed before or has no known stream, and the result is true. The caller sends such events
// in turn, one at a time.
func (w *Window) routeWaiting(en *entry, failure error) (needsTurn bool) {
	streams := w.findStreams(en)
	obstacle := streams.check(en.message.Subject)
	if len(streams) > 0 && obstacle == nil && !en.hasFailed {
		w.becomeReady(en)
		return false
	}
	if !en.isAsked {
		return false
	}
	en.foundNoStream = len(streams) == 0 && failure == nil
	switch {
	case obstacle != nil:
		en.cause = obstacle
		// The stream may have interest retention and no consumer for this event. If an earlier session has sent the event, the
		// stream may then have dropped it but remembered its id. Note that, so that a "duplicate" ack isn't taken as proof that
		// the event is stored.
		if errors.Is(obstacle, route.ErrNoConsumer) && w.mayRepeat(en) {
			en.mayBeDropped = true
		}
		return false
	case len(streams) == 0 && route.IsTransient(failure):
		en.cause = explainLookup(failure)
		return false
	}
	return true
}

// checkAck decides whether an ack from an unexpected stream proves that the event is stored, and returns the event if so. That
// depends on the stream's retention and consumers, so checkAck runs after a lookup has tried to read them.
func (w *Window) checkAck(en *entry, result Result, now time.Time) Stored {
	a := *en.uncheckedAck
	s := w.streams.named(a.stream)
	if s == nil {
		reading := result.Readings[slices.IndexFunc(result.Readings, func(r Reading) bool { return r.Name == a.stream })]
		if route.IsTransient(reading.Err) {
			en.cause = explainLookup(reading.Err)
			return Stored{}
		}
		s = &route.Stream{Name: a.stream, Unreadable: reading.Err}
		w.streams = w.streams.with(s)
	}
	en.uncheckedAck = nil
	// A stream with interest retention acknowledges a message even if it drops it for lack of a consumer. Seeing a consumer now
	// is not enough, since it may have been created after the drop. So trust such a stream's ack only if we also knew of a
	// consumer when we sent the message.
	before := en.known.named(s.Name)
	wasWanted := a.isOfLatestCopy && before != nil && before.NeedsInterest && before.Keeps(en.message.Subject)
	return w.accept(en, a, s, !wasWanted || !s.Keeps(en.message.Subject), now)
}

func explainLookup(err error) error {
	f := fault.Of(err)
	const remedy = "check that JetStream's servers are running, and have a leader; if its API never answers here, " + route.SetPublish
	return &fault.Error{What: "the retention of its stream is unknown: " + f.What, Remedy: cmp.Or(f.Remedy, remedy), Cause: err}
}
