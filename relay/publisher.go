package relay

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/skipped"
	"outbox-relay/outbox/event"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// publisher brings events into the stream in the order in which it gets them, and records their outcomes in
// the tracker. The reader gives it events of the slot, and tableRows gives it rows of the table; both run
// in the reader's goroutine. The chain reports outcomes to it from another goroutine, by the methods of
// sink.Listener.
type publisher struct {
	ctx      context.Context     // of the reading, set by session.run: when it ends, every wait returns
	chain    *sink.Chain         // sends the events, and reports their outcomes
	tracker  *checkpoint.Tracker // holds every event until its outcome is recorded
	recorder *recorder           // asked to hurry while somebody waits for an outcome to be recorded
	report   reports
	trace    tracing
	halt     bool // stop before an event that can't be published, instead of parking it

	// position is that of the last event that was added to the tracker. Only the reader's goroutine uses
	// it.
	position event.Position
	// source says why rows are being published from the table; empty: events come out of the slot. The
	// chain's goroutine reads it without a lock, which is safe since it changes only while nothing is in
	// flight.
	source record.Source
	// found says which of the first events the stream already has. The chain's goroutine calls only
	// divides, which reads what never changes.
	found foundEvents
	// barrier is the last event that was not sent: nothing behind it may be sent before it is recorded.
	barrier barrier
	// halted says before which event the relay stops, and why; nil: it doesn't. The reader or the chain
	// sets it.
	halted atomic.Pointer[HaltError]
	// others is the subject on which others publish to the stream lately, as the checkpoint has it; empty:
	// they don't. The chain sets it.
	others atomic.Pointer[string]
}

// foundEvents are the first events of a session, which the stream may already have.
//
// An example: events 1 to 4 follow the checkpoint, and the stream has 1, 3 and 4. Another client's message
// took the place of 2, and 3 and 4 then overtook it. All four are proved to have been sent, and 1, 3 and 4
// are stored; 2 is sent again, behind them. The checkpoint can be at 1 or at 4, but not at 2 or 3: it says
// that everything up to a position, and nothing behind it, is stored up to a sequence.
type foundEvents struct {
	found     window.Found // the result of matching them with the stream
	overtaken int          // the place of the first one that a later one overtook; -1: none was
	passed    int64        // how many of them the publisher already got; the chain's goroutine reads it, too, so atomically
	// unmatched has the messages that belong to none of them, by id. A standby can be behind with the relay's
	// progress: after a failover the slot can bring events, committed before end, that had come from the table.
	unmatched map[string]window.Message
	end       pglogrepl.LSN
}

func newFoundEvents(from start) foundEvents {
	return foundEvents{found: from.found, overtaken: from.found.Overtaken(), unmatched: from.unmatched, end: from.earlier.End}
}

// done reports whether no more events are known to be in the stream. Safe for concurrent use.
func (f *foundEvents) done() bool { return atomic.LoadInt64(&f.passed) >= int64(f.found.Proved) }

// next advances to the next event. If the stream has it, stored is true and sequence says where. Otherwise
// it must be sent: it is not in the stream, or later events overtook it there. e is nil for a row of the
// table, which the start has compared already.
func (f *foundEvents) next(commit pglogrepl.LSN, id []byte, e *event.Event) (sequence uint64, stored bool) {
	if f.done() {
		if len(f.unmatched) == 0 || commit >= f.end {
			return 0, false
		}
		m, found := f.unmatched[string(id)]
		return m.Sequence, found && (e == nil || m.Agrees(window.EvidenceOf(e, "")))
	}
	sequence, stored = f.found.Stored[int(f.passed)]
	atomic.AddInt64(&f.passed, 1)
	return sequence, stored
}

// divides reports whether a checkpoint can be at the event with this index, given the order in which
// earlier sessions stored the events.
func (f *foundEvents) divides(index uint64) bool {
	return f.overtaken < 0 || index < uint64(f.overtaken) || index+1 >= uint64(f.found.Proved)
}

// barrier is an event that was parked or skipped. Nothing behind it is sent before its outcome is recorded.
// So no such event is ever between the checkpoint and what the stream has, and after a crash events and
// sequences can be matched by their order alone.
type barrier struct {
	index uint64 // of the event in the tracker
	up    bool   // its outcome may not be recorded yet
	bytes int    // of the events skipped since the barrier was last down: the tracker holds parked ones whole
}

// barrierBytes is how much may be skipped without waiting until that is recorded.
const barrierBytes = 1 << 20

// add adds the next event to the tracker, and blocks while that is full. stored says that the stream
// already has the event, so that it must not be published. id is copied.
func (p *publisher) add(at event.Position, xid uint32, id, aggregateType []byte) (index uint64, stored bool, err error) {
	if index, err = p.tracker.Add(p.ctx, at, xid, id); err != nil {
		return 0, false, err
	}
	return index, p.stored(index, at, id, aggregateType, nil), nil
}

// addEvent is add for an event that the slot brings, which can be without a row.
func (p *publisher) addEvent(e *event.Event) (index uint64, stored bool, err error) {
	if err := p.recorder.checkCommit(p.ctx, e.Position.Commit); err != nil {
		return 0, false, err
	}
	if e.Emitted {
		index, err = p.tracker.AddEmitted(p.ctx, e.Position, e.XID, e.ID)
	} else {
		index, err = p.tracker.Add(p.ctx, e.Position, e.XID, e.ID)
	}
	return index, err == nil && p.stored(index, e.Position, e.ID, e.AggregateType, e), err
}

// stored reports whether the stream already has the event that was added last, and says so to the tracker.
func (p *publisher) stored(index uint64, at event.Position, id, aggregateType []byte, e *event.Event) bool {
	p.position = at
	sequence, stored := p.found.next(at.Commit, id, e)
	if stored {
		p.tracker.Stored(index, sequence, p.found.divides(index))
		counts := p.report.metrics.types.of(aggregateType)
		counts.alreadyStored.Inc()
		p.report.metrics.fromTable(p.source, counts)
	}
	return stored
}

// publish sends the event that add has returned index for. It waits first until the last event that was not
// sent is recorded. An event that no message can carry is parked, and many of them in a row are recorded
// together. e is copied.
func (p *publisher) publish(index uint64, e *event.Event) error {
	var err error
	if p.barrier.up {
		err = p.chain.Fits(e)
	}
	if err == nil {
		if err := p.awaitBarrier(); err != nil {
			return err
		}
		err = p.chain.Publish(p.ctx, index, e)
	}
	if err == nil {
		return nil // here, since what errors.As is given is allocated for every event
	}
	var rejection *sink.RejectedError
	if !errors.As(err, &rejection) {
		return err
	}
	return p.reject(index, e, rejection.Reason)
}

// reject parks an event that can't be published, or returns a *HaltError.
func (p *publisher) reject(index uint64, e *event.Event, reason string) error {
	if p.barrier.bytes+e.Size() > barrierBytes {
		if err := p.awaitBarrier(); err != nil {
			return err
		}
	}
	if err := p.passOver(index, e.Position.Commit); err != nil {
		return err
	}
	p.barrier.bytes += e.Size()
	return p.park(p.ctx, index, e, reason)
}

// skip records that the last event that was added is no longer to be published.
func (p *publisher) skip(index uint64) error {
	err := p.passOver(index, p.position.Commit)
	if err == nil {
		p.tracker.Skip(index)
	}
	return err
}

// skipRequest lets the checkpoint pass a request that has nothing to publish. The chain needn't know: no
// earlier session can have sent a message for it.
func (p *publisher) skipRequest(end event.Position, xid uint32) error {
	index, err := p.tracker.Add(p.ctx, end, xid, nil)
	if err != nil {
		return err
	}
	p.tracker.Skip(index)
	p.position, p.barrier.index, p.barrier.up = end, index, true
	return nil
}

// passOver raises the barrier behind an event that is not sent, and returns when its outcome may be recorded.
func (p *publisher) passOver(index uint64, commit pglogrepl.LSN) error {
	p.barrier.index, p.barrier.up = index, true
	return p.chain.PassedOver(p.ctx, index, commit)
}

// awaitBarrier waits until the last event that was not sent is recorded. It flushes first: what was
// published before it must not wait for that.
func (p *publisher) awaitBarrier() error {
	if !p.barrier.up {
		return nil
	}
	p.chain.Flush()
	p.recorder.hurry()
	if err := p.tracker.WaitRecorded(p.ctx, p.barrier.index); err != nil {
		return err
	}
	p.barrier = barrier{}
	return nil
}

// drain waits until every event that was added has its outcome and that is recorded.
func (p *publisher) drain() error {
	if err := p.chain.Drain(p.ctx); err != nil {
		return err
	}
	p.recorder.hurry()
	return p.tracker.WaitEmpty(p.ctx)
}

// park records that an event can't be published. A replay is only skipped, since its row already says that
// the event was published. With OUTBOX_ON_REJECT=halt it returns a *HaltError instead. Both the reader and
// the chain call it.
func (p *publisher) park(ctx context.Context, index uint64, e *event.Event, reason string) error {
	if p.source == record.Replay {
		p.recorder.skips.add(skipped.Skip{Reason: skipped.Request, Position: e.Position})
		p.tracker.Skip(index)
		p.report.log.Warn("event can't be replayed", "id", string(e.ID), "run", e.Run, "reason", reason)
		return nil
	}
	halt, err := p.halts(ctx, e)
	if err != nil {
		return err
	}
	if halt {
		halted := &HaltError{ID: string(e.ID), Reason: reason}
		p.halted.Store(halted)
		return halted
	}
	whole := &tracker.Rejected{Reason: reason}
	collectGarbageFor(e.Size())
	e.CopyTo(&whole.Event, nil)
	p.tracker.Park(index, whole)
	p.report.metrics.parked(e)
	p.trace.done(e, 0, time.Time{}, time.Now(), reason)
	p.report.log.Warn("event parked: it can't be published as it is", "id", string(e.ID), "reason", reason, "position", e.Position.String())
	return nil
}

// halts reports whether the relay stops before the event. It passes an event that an operator has parked by
// hand, and one that failed before and is being retried: that one fails again.
func (p *publisher) halts(ctx context.Context, e *event.Event) (bool, error) {
	if !p.halt || p.source == record.Retry {
		return false, nil
	}
	failed := false
	err := p.recorder.do(ctx, func(ctx context.Context, db *database) (err error) {
		failed, err = db.store.Failed(ctx, string(e.ID))
		return err
	})
	if err != nil { // the recorder may still be at it
		return false, err
	}
	return !failed, nil
}

// Stored implements sink.Listener: the stream has the event.
func (p *publisher) Stored(s window.Stored) {
	e := s.Event
	if s.EndsForeign {
		p.recorder.foreignUntil.Store(s.Sequence)
	}
	p.tracker.Stored(s.Index, s.Sequence, s.Divides && p.found.divides(s.Index))
	m := p.report.metrics
	counts := m.types.of(e.AggregateType)
	if e.Commit.IsZero() { // it came from the table: nothing else is under way then
		m.fromTable(p.source, counts)
	}
	if s.Sent.IsZero() {
		counts.alreadyStored.Inc()
		return
	}
	p.trace.done(e, s.Sequence, s.Sent, s.Answered, "")
	m.stored(s, counts)
}

// Rejected implements sink.Listener: the stream can never take the event. It returns when that is recorded,
// because only then may later events be sent.
func (p *publisher) Rejected(ctx context.Context, index uint64, e *event.Event, reason string) error {
	if err := p.park(ctx, index, e, reason); err != nil {
		return err
	}
	p.recorder.hurry()
	return p.tracker.WaitRecorded(ctx, index)
}

// Foreign implements sink.Listener. It records in the checkpoint that foreign messages were seen, before
// the chain sends anything behind them.
func (p *publisher) Foreign(ctx context.Context, messages int) error {
	p.recorder.foreignUntil.Store(0)
	err := p.recorder.do(ctx, func(ctx context.Context, db *database) error { return db.store.NoteForeign(ctx) })
	if err == nil { // otherwise they may be a successor's
		p.report.foreignMessages(messages)
	}
	return err
}

// Others implements sink.Listener. It records in the checkpoint, and reports, that others begin or cease to
// publish to the stream on subjects of their own.
func (p *publisher) Others(ctx context.Context, seen window.Others) error {
	if seen.Messages > 0 {
		p.report.otherMessages(seen)
	}
	if (seen.Subject == "") == (*p.others.Load() == "") {
		return nil
	}
	err := p.recorder.do(ctx, func(ctx context.Context, db *database) error { return db.store.NoteOthers(ctx, seen.Subject) })
	if err == nil {
		p.others.Store(&seen.Subject)
	}
	return err
}

// Accounted implements sink.Listener. While the slot is still to bring events that the stream has, the checkpoint can't
// pass them.
func (p *publisher) Accounted(sequence uint64) {
	if p.found.done() && len(p.found.unmatched) == 0 {
		p.tracker.Pass(sequence)
	}
}

// Claimed implements sink.Listener.
func (p *publisher) Claimed(ctx context.Context, look func(context.Context) error) error {
	return p.recorder.do(ctx, func(ctx context.Context, db *database) error {
		if err := look(ctx); err != nil {
			return err
		}
		return db.store.Claimed(ctx)
	})
}

// Resync implements sink.Listener.
func (p *publisher) Resync(reason window.Reason) { p.report.metrics.stream.resyncs[reason].Inc() }
