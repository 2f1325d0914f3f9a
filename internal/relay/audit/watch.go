package audit

// If its own stream has lost its end, the relay often resends the lost events, and they get their original sequences. A consumer
// that is ahead then skips only events that it has already received. This file watches the resent events, and reports these consumers
// only if a different event gets one of the sequences.

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/sink/streamview"
	"outbox-relay/sink/window"
)

// Resending describes the events that a session may send again. With the zero value, none gets its original sequence.
type Resending struct {
	// MaxSequence is the highest sequence that an earlier session can have used.
	MaxSequence uint64
	Earlier     provenance.Sending
}

func (a *Auditor) isResendingOver() bool {
	return a.config.Resending.MaxSequence == 0 || a.config.Handled() >= a.config.Resending.Earlier.End
}

// resumeWatch continues a watch that an earlier session has begun. If that session has got to its end without a
// verdict, nothing shows which events have the sequences.
func (a *Auditor) resumeWatch(watch *provenance.ConsumerWatch) {
	if watch != nil && watch.Until > 0 {
		a.watch = *watch
		a.isShifted = a.last.sequence >= watch.Until || a.config.Resending.MaxSequence == 0
	}
}

// watchConsumers adds the consumers to the watch whose positions the resent events can reach, and returns the others.
func (a *Auditor) watchConsumers(ctx context.Context, found []streamview.ConsumerAhead) (others []streamview.ConsumerAhead, _ error) {
	if len(found) == 0 || a.isResendingOver() {
		return found, nil
	}
	a.storingWatch.Lock()
	defer a.storingWatch.Unlock()
	a.mu.Lock()
	for _, ahead := range found {
		if _, last := ahead.Skipped(); last > a.config.Resending.MaxSequence {
			others = append(others, ahead)
		} else if !isCovered(ahead, a.watch.Consumers) {
			a.addToWatch(provenance.NewConsumerAhead(ahead))
		}
	}
	watch := a.watch
	a.mu.Unlock()
	return others, a.storeWatch(ctx, watch)
}

// addToWatch needs a.mu to be held.
func (a *Auditor) addToWatch(consumer provenance.ConsumerAhead) {
	if a.watch.Until == 0 {
		a.watch.Earlier = a.config.Resending.Earlier
	}
	a.watch.Until = max(a.watch.Until, consumer.Last, a.watch.Earlier.RecordedSequence)
	a.watch.Consumers = append(slices.Clip(a.watch.Consumers), consumer)
}

func (a *Auditor) storeWatch(ctx context.Context, watch provenance.ConsumerWatch) error {
	return a.config.UseFacts(ctx, func(ctx context.Context, facts *provenance.Record) error { return facts.NoteConsumerWatch(ctx, watch) })
}

// noteResent is called for each event that gets one of the watch's sequences. The caller holds a.mu.
func (a *Auditor) noteResent(s window.Stored) {
	a.isShifted = a.isShifted || !a.watch.Earlier.MayBeOriginalSequence(s.Sequence, s.Event.Position)
	if a.isShifted || s.Sequence == a.watch.Until {
		a.askForVerdict()
	}
}

// NoteOmitted is called for an event that the session doesn't send. If the event is after the last checkpoint, an earlier session
// may have sent it. Leaving it out then gives its sequence to the next event.
func (a *Auditor) NoteOmitted(commit pglogrepl.LSN) {
	a.mu.Lock()
	defer a.mu.Unlock()
	earlier := a.watch.Earlier
	if commit > earlier.RecordedPosition.Commit && a.watch.Until > max(a.last.sequence, earlier.RecordedSequence) {
		a.isShifted = true
		a.askForVerdict()
	}
}

func (a *Auditor) askForVerdict() {
	select {
	case a.verdictDue <- struct{}{}:
	default:
	}
}

// VerdictDue receives a value when JudgeWatch should run at once.
func (a *Auditor) VerdictDue() <-chan struct{} { return a.verdictDue }

// JudgeWatch is the step of a periodic job. It ends a watch that is complete. It reports the watch's consumers if a sequence has
// gone to a different event, or if the events have run out too soon.
func (a *Auditor) JudgeWatch(ctx context.Context) (pause time.Duration, _ error) {
	a.storingWatch.Lock()
	defer a.storingWatch.Unlock()
	verdict, consumers := a.takeVerdict()
	if verdict == noVerdict {
		return time.Second, nil
	}
	if verdict == resentDifferently {
		if err := a.reportConsumers(ctx, consumers); err != nil {
			return 0, err
		}
	}
	return time.Second, a.storeWatch(ctx, provenance.ConsumerWatch{})
}

type watchVerdict int

const (
	// noVerdict means that there is no watch, or that it isn't finished.
	noVerdict watchVerdict = iota
	// resentExactly means that each lost sequence has its original event again.
	resentExactly
	// resentDifferently means that the watch's consumers may skip events.
	resentDifferently
)

// takeVerdict judges the watch. If there is a verdict, it forgets the watch and returns its consumers.
func (a *Auditor) takeVerdict() (verdict watchVerdict, _ []provenance.ConsumerAhead) {
	isOver := a.isResendingOver()
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.watch.Until == 0:
		return noVerdict, nil
	case !a.isShifted && a.last.sequence >= a.watch.Until:
		verdict = resentExactly
	case a.isShifted || isOver:
		verdict = resentDifferently
	default:
		return noVerdict, nil
	}
	consumers := a.watch.Consumers
	a.watch = provenance.ConsumerWatch{}
	a.isShifted = false
	return verdict, consumers
}
