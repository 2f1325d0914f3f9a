package pipeline

import (
	"context"
	"time"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/relay/decoding"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/sink/route"
)

// rejectEvent parks an event that can't be published, or returns a *Halt.
func (p *publisher) rejectEvent(index uint64, e *event.Event, reason string) error {
	if p.barrier.bytes+e.Size() > barrierBytes {
		if err := p.awaitBarrier(); err != nil {
			return err
		}
	}
	if err := p.raiseBarrier(index, e.Position.Commit); err != nil {
		return err
	}
	p.barrier.bytes += e.Size()
	mustPark, err := p.decideToPark(p.ctx, index, e, reason)
	if mustPark {
		p.holds.noteParked(e, reason)
		p.park(index, e, reason)
	}
	return err
}

// Rejected parks an event that the stream can never accept. It waits until that is recorded in Postgres, because only then may
// later events be sent. It implements sink.Listener.
func (p *publisher) Rejected(ctx context.Context, index uint64, e *event.Event, reason string) error {
	if held := p.CheckHold(e); held != nil {
		reason = held.Error()
	}
	mustPark, err := p.decideToPark(ctx, index, e, reason)
	if err != nil {
		return err
	}
	if mustPark {
		if err := p.holds.noteRejected(ctx, index, e, reason); err != nil {
			return err
		}
		p.park(index, e, reason)
	}
	// With OUTBOX_STREAM_MODE=any, a follower is no barrier. Its hold is in Postgres already, so after a crash it is parked again.
	if p.stream == route.AnyStream && fault.ParkedAsFollower.Begins(reason) {
		return nil
	}
	p.journal.Hurry()
	return p.tracker.WaitRecorded(ctx, index)
}

// decideToPark reports whether an event that can't be published is to be parked. Otherwise it skips the event, or with
// OUTBOX_ON_REJECT=halt returns a *Halt. A replay is only skipped, since its row already says that the event was published.
// Both the reader and the sender call it.
func (p *publisher) decideToPark(ctx context.Context, index uint64, e *event.Event, reason string) (bool, error) {
	switch p.kind().onRejection {
	case giveUpAndFill:
		return false, p.batch.Load().refill.handleRejection(ctx, e, reason)
	case skip:
		p.journal.Skip(skipped.Skip{Reason: skipped.Request, Position: e.Position})
		p.tracker.Skip(index)
		p.report.Log.Warn("event can't be replayed", "id", string(e.ID), "run", e.Run, "reason", reason)
		return false, nil
	}
	p.sent.markRejected(string(e.ID), index)
	if p.leavesToSweep(e, reason) {
		p.report.Metrics.NotSent[telemetry.Reused].Inc()
		p.tracker.Skip(index)
		return false, nil
	}
	if fault.ParkedAsFollower.Begins(reason) {
		return true, nil
	}
	halt, err := p.haltsBefore(ctx, e)
	if err != nil {
		return false, err
	}
	if halt {
		halted := &Halt{ID: string(e.ID), Reason: reason}
		p.halted.Store(halted)
		return false, halted
	}
	return true, nil
}

// park parks an event, which joins its aggregate's hold when that outcome is recorded.
func (p *publisher) park(index uint64, e *event.Event, reason string) {
	var hold *event.Aggregate
	if aggregate, canHold := p.holds.findAggregate(e); canHold {
		hold = &aggregate
	}
	p.trackAsParked(index, e, reason, hold)
}

// trackAsParked gives the tracker the outcome of a parked event, and reports it. hold is as in tracker.Rejected.
func (p *publisher) trackAsParked(index uint64, e *event.Event, reason string, hold *event.Aggregate) {
	whole := &tracker.Rejected{Reason: reason, Hold: hold}
	decoding.CollectGarbageFor(e.Size())
	e.CopyTo(&whole.Event, nil)
	if !p.followsRows || e.Emitted { // no sweep would publish a row that has changed
		p.tracker.SetVersion(index, rowversion.Version{})
	}
	p.tracker.Park(index, whole)
	p.trace.Done(e, p.stream, 0, time.Time{}, time.Now(), reason)
	if fault.ParkedAsFollower.Begins(reason) {
		p.report.FollowerParked()
		return
	}
	p.report.Metrics.CountParked(e)
	p.report.Log.Warn("event parked: it can't be published as it is", "id", string(e.ID), "reason", reason, "position", e.Position.String())
}

// leavesToSweep reports whether the sweep can publish an event that the stream refuses: its row is pending again within
// the duplicate window. In a takeover, the other message is a poller's, which may have been consumed.
func (p *publisher) leavesToSweep(e *event.Event, reason string) bool {
	return p.followsRows && fault.ParkedAsDuplicate.Begins(reason) && !e.Emitted && !e.Swept && (p.kind() != backfillKind || !p.takesOver)
}

// haltsBefore reports whether the relay stops before the event. It passes an event that an operator has parked by
// hand, and one that failed before and is being retried: that one fails again.
func (p *publisher) haltsBefore(ctx context.Context, e *event.Event) (bool, error) {
	if !p.halt || p.kind().onRejection == parkAgain {
		return false, nil
	}
	failed, err := p.rows.HasFailed(ctx, e)
	return err == nil && !failed, err
}
