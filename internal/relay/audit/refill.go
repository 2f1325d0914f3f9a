package audit

// If its own stream has lost its end, the relay often resends the lost events, and they get their original sequences. A consumer
// that is ahead then skips only events that it has already received. This file watches such a refill, and reports these consumers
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

// resumeRefill continues to watch a refill that an earlier session has begun. If that session has got to its end without a
// verdict, nothing shows which events have the sequences.
func (a *Auditor) resumeRefill(refill *provenance.Refill) {
	if refill != nil && refill.Until > 0 {
		a.refill = *refill
		a.isShifted = a.last.sequence >= refill.Until || a.config.Resending.MaxSequence == 0
	}
}

// watchRefill adds the consumers to the refill whose positions the resent events can reach, and returns the others.
func (a *Auditor) watchRefill(ctx context.Context, found []streamview.ConsumerAhead) (others []streamview.ConsumerAhead, _ error) {
	if len(found) == 0 || a.isResendingOver() {
		return found, nil
	}
	a.storingRefill.Lock()
	defer a.storingRefill.Unlock()
	a.mu.Lock()
	for _, ahead := range found {
		if _, last := ahead.Skipped(); last > a.config.Resending.MaxSequence {
			others = append(others, ahead)
		} else if !isCovered(ahead, a.refill.Consumers) {
			a.addToRefill(provenance.NewConsumerAhead(ahead))
		}
	}
	refill := a.refill
	a.mu.Unlock()
	return others, a.storeRefill(ctx, refill)
}

// addToRefill needs a.mu to be held.
func (a *Auditor) addToRefill(consumer provenance.ConsumerAhead) {
	if a.refill.Until == 0 {
		a.refill.Earlier = a.config.Resending.Earlier
	}
	a.refill.Until = max(a.refill.Until, consumer.Last, a.refill.Earlier.RecordedSequence)
	a.refill.Consumers = append(slices.Clip(a.refill.Consumers), consumer)
}

func (a *Auditor) storeRefill(ctx context.Context, refill provenance.Refill) error {
	return a.config.UseFacts(ctx, func(ctx context.Context, facts *provenance.Record) error { return facts.NoteRefill(ctx, refill) })
}

// noteRefilled is called for each event that gets one of the refill's sequences. The caller holds a.mu.
func (a *Auditor) noteRefilled(s window.Stored) {
	a.isShifted = a.isShifted || !a.refill.Earlier.MayBeOriginalSequence(s.Sequence, s.Event.Position)
	if a.isShifted || s.Sequence == a.refill.Until {
		a.askForVerdict()
	}
}

// NoteOmitted is called for an event that the session doesn't send. If the event is after the last checkpoint, an earlier session
// may have sent it. Leaving it out then gives its sequence to the next event.
func (a *Auditor) NoteOmitted(commit pglogrepl.LSN) {
	a.mu.Lock()
	defer a.mu.Unlock()
	earlier := a.refill.Earlier
	if commit > earlier.RecordedPosition.Commit && a.refill.Until > max(a.last.sequence, earlier.RecordedSequence) {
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

// VerdictDue receives a value when JudgeRefill should run at once.
func (a *Auditor) VerdictDue() <-chan struct{} { return a.verdictDue }

// JudgeRefill is the step of a periodic job. It ends a refill that is complete. It reports the refill's consumers if a sequence has
// gone to a different event, or if the events have run out too soon.
func (a *Auditor) JudgeRefill(ctx context.Context) (pause time.Duration, _ error) {
	a.storingRefill.Lock()
	defer a.storingRefill.Unlock()
	verdict, consumers := a.takeVerdict()
	if verdict == noVerdict {
		return time.Second, nil
	}
	if verdict == refillDiffers {
		if err := a.reportConsumers(ctx, consumers); err != nil {
			return 0, err
		}
	}
	return time.Second, a.storeRefill(ctx, provenance.Refill{})
}

type refillVerdict int

const (
	// noVerdict means that there is no refill, or that it isn't finished.
	noVerdict refillVerdict = iota
	// refillExact means that each lost sequence has its original event again.
	refillExact
	// refillDiffers means that the refill's consumers may skip events.
	refillDiffers
)

// takeVerdict judges the refill. If there is a verdict, it forgets the refill and returns its consumers.
func (a *Auditor) takeVerdict() (verdict refillVerdict, _ []provenance.ConsumerAhead) {
	isOver := a.isResendingOver()
	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.refill.Until == 0:
		return noVerdict, nil
	case !a.isShifted && a.last.sequence >= a.refill.Until:
		verdict = refillExact
	case a.isShifted || isOver:
		verdict = refillDiffers
	default:
		return noVerdict, nil
	}
	consumers := a.refill.Consumers
	a.refill = provenance.Refill{}
	a.isShifted = false
	return verdict, consumers
}
