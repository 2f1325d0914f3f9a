package audit

// If its own stream has lost its end, the relay often sends the lost events again, and they get the same sequences. A consumer
// that is ahead then skips only events that it has had. This file watches such a refill, and records these consumers after all
// if the sequences go to other events.

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/streamview"
	"outbox-relay/outbox/event"
)

// Refill describes the events that a session may send again. With the zero value, it sends none at their former sequences.
type Refill struct {
	// MaxSequence is the highest sequence that an earlier session can have used.
	MaxSequence uint64
	// End is the end of WAL at the session's start. No earlier session has sent an event that commits there or later.
	End pglogrepl.LSN
	// RecordedSequence and RecordedPosition are those of the checkpoint, before the session went back to an older one.
	RecordedSequence uint64
	RecordedPosition event.Position
	// Handled returns the LSN up to which every event has its outcome.
	Handled func() pglogrepl.LSN
}

// mayHaveHad reports whether the event at a position can have had that sequence in an earlier session.
func (r Refill) mayHaveHad(sequence uint64, at event.Position) bool {
	if sequence <= r.RecordedSequence {
		return at.Compare(r.RecordedPosition) <= 0
	}
	return at.Commit < r.End
}

func (r Refill) isOver() bool { return r.MaxSequence == 0 || r.Handled() >= r.End }

// refillWatch has the consumers that skip nothing new if the refill is exact.
type refillWatch struct {
	overruns []streamview.Overrun
	// until is the sequence that the refill must reach, or 0 if no consumer is watched.
	until uint64
	// isShifted says that one of these sequences may have gone to another event.
	isShifted bool
}

// watchRefilled begins to watch the overruns that the refill can cover, and returns the others.
func (a *Auditor) watchRefilled(found []streamview.Overrun) (others []streamview.Overrun) {
	refill := a.config.Refill
	if refill.isOver() {
		return found
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, o := range found {
		_, last := o.Skipped()
		if last > refill.MaxSequence {
			others = append(others, o)
			continue
		}
		a.refill.until = max(a.refill.until, last, refill.RecordedSequence)
		if !slices.ContainsFunc(a.refill.overruns, func(known streamview.Overrun) bool { return known.Consumer.Name == o.Consumer.Name }) {
			a.refill.overruns = append(a.refill.overruns, o)
		}
	}
	return others
}

// NoteOmitted is called for an event that the session doesn't send. If it has had no outcome yet, an earlier session may have sent it.
func (a *Auditor) NoteOmitted(commit pglogrepl.LSN) {
	a.mu.Lock()
	defer a.mu.Unlock()
	refill := a.config.Refill
	if commit > refill.RecordedPosition.Commit && a.refill.until > max(a.last.sequence, refill.RecordedSequence) {
		a.noteShift()
	}
}

// noteShift wakes JudgeRefill. The caller holds a.mu.
func (a *Auditor) noteShift() {
	a.refill.isShifted = true
	select {
	case a.shifted <- struct{}{}:
	default:
	}
}

// Shifted receives a value when JudgeRefill should run at once.
func (a *Auditor) Shifted() <-chan struct{} { return a.shifted }

// JudgeRefill is the step of a periodic job. It records the watched consumers if the refill has given a sequence to another event,
// or has run out of events too soon.
func (a *Auditor) JudgeRefill(ctx context.Context) (pause time.Duration, _ error) {
	isOver := a.config.Refill.isOver()
	a.mu.Lock()
	watch := a.refill
	isComplete := a.last.sequence >= watch.until
	if watch.isShifted || isOver || isComplete {
		a.refill = refillWatch{}
	}
	a.mu.Unlock()
	if watch.isShifted || isOver && !isComplete {
		return time.Second, a.RecordOverruns(ctx, watch.overruns)
	}
	return time.Second, nil
}
