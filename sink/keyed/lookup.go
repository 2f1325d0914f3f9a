package keyed

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/sink/route"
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
	// Err is set if listing the streams for Question.Pattern has failed.
	Err error
}

// ListQuestions returns the stream lookups that are due, starting with the one for the oldest event. The caller must ask NATS,
// not a cache. A cached result could miss a stream that was created just before an event.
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

// Resolve applies the result of a stream lookup to the waiting events.
//
// An event with an ack from an unexpected stream waits for such a lookup, too. If the lookup shows that the ack can be trusted,
// Resolve returns the event as stored.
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
	w.lookupErr = result.findFailure()
	for _, en := range slices.Clone(l.waiting) {
		if en.uncheckedAck == nil && w.routeWaiting(en, w.lookupErr) && !en.isAboutToBeParked() {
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

// findFailure returns the reason why the lookup may have missed a stream, or nil. Among several errors, it prefers a transient one.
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
// If sending could lose the event, the event keeps waiting. If the event has a known stream and has never failed, it becomes
// ready to send. For an event that has failed or has no known stream, routeWaiting returns true. The caller sends such events
// one at a time.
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
		// With interest retention and no consumer, a stream drops a message but remembers its id. That may have happened to
		// this event in an earlier session. So a later "duplicate" ack must not count as proof that the event is stored.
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

// checkAck decides whether to trust an ack from an unexpected stream. If so, it returns the event as stored. Call it after
// looking up that stream, since the decision depends on the stream's retention and consumers.
func (w *Window) checkAck(en *entry, result Result, now time.Time) Stored {
	a := *en.uncheckedAck
	s := w.streams.named(a.stream)
	if s == nil || w.mayBeDeleted(s) {
		reading := result.Readings[slices.IndexFunc(result.Readings, func(r Reading) bool { return r.Name == a.stream })]
		if route.IsTransient(reading.Err) {
			en.cause = explainLookup(reading.Err)
			return Stored{}
		}
		w.noteRemote(en, a, reading)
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
