package pipeline

import (
	"maps"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/sink/route"
)

// barrier is an event that was parked or skipped. Nothing after it is sent before its outcome is recorded.
// So no such event is ever between the checkpoint and the stream's end, and after a crash events and
// sequences can be matched by their order alone.
type barrier struct {
	index uint64 // of the event in the tracker
	up    bool   // its outcome may not be recorded yet
	bytes int    // of the events skipped since the barrier was last down: the tracker holds parked ones whole
	// judged is the commit of the event that Publish has rejected, after reading the stream's settings; nil: the barrier is up for another reason.
	judged *pglogrepl.LSN
}

// barrierBytes is how much may be skipped without waiting until that is recorded.
const barrierBytes = 1 << 20

// skipEvent records that an event is not to be published. commit is that of its position. With OUTBOX_STREAM_MODE=any, a start
// matches no sequences, so the event is no barrier.
func (p *publisher) skipEvent(index uint64, commit pglogrepl.LSN) error {
	if p.stream != route.AnyStream {
		if err := p.raiseBarrier(index, commit); err != nil {
			return err
		}
	}
	p.tracker.Skip(index)
	return nil
}

// aggregate identifies the events that keep their order with OUTBOX_STREAM_MODE=any. It is zero for those without an aggregate id.
type aggregate struct{ kind, id string }

func aggregateOf(e *event.Event) aggregate {
	if len(e.AggregateID) == 0 {
		return aggregate{}
	}
	return aggregate{string(e.AggregateType), string(e.AggregateID)}
}

// maxPostponed limits the size of publisher.postponed.
const maxPostponed = 8192

// notePostponed is called before an event is skipped whose row stays pending. With OUTBOX_STREAM_MODE=any, it makes that event a
// barrier for its own aggregate.
//
// After a crash, the next session may send the event after all. If newer events of its aggregate were already stored, the sender
// would then repeat them, to keep the newest one last.
func (p *publisher) notePostponed(index uint64, e *event.Event) {
	switch {
	case p.stream != route.AnyStream:
	case len(p.postponed) < maxPostponed:
		p.postponed[aggregateOf(e)] = index
	default:
		p.barrier.raiseTo(index)
	}
}

// raiseBarrierOfAggregate raises the barrier if the event's aggregate has a postponed event that isn't recorded yet.
func (p *publisher) raiseBarrierOfAggregate(e *event.Event) {
	if len(p.postponed) == 0 {
		return
	}
	index, isPostponed := p.postponed[aggregateOf(e)]
	_, recorded := p.tracker.Progress()
	if isPostponed && index >= recorded {
		p.barrier.raiseTo(index)
	}
}

func (b *barrier) raiseTo(index uint64) {
	b.index = max(b.index, index)
	b.up = true
}

// raiseBarrier raises the barrier after an event that is not sent, and returns when its outcome may be recorded.
func (p *publisher) raiseBarrier(index uint64, commit pglogrepl.LSN) error {
	p.barrier.raiseTo(index)
	return p.sender.PassedOver(p.ctx, index, commit)
}

// awaitBarrier waits until the last event that was not sent is recorded. It waits for the acks of the events before it first,
// so that one round of the recorder takes them all, with no pause before it.
func (p *publisher) awaitBarrier() error {
	if !p.barrier.up {
		return nil
	}
	if err := p.sender.Drain(p.ctx); err != nil {
		return err
	}
	p.journal.Hurry()
	if err := p.tracker.WaitRecorded(p.ctx, p.barrier.index); err != nil {
		return err
	}
	maps.DeleteFunc(p.postponed, func(_ aggregate, index uint64) bool { return index <= p.barrier.index })
	p.barrier = barrier{}
	return nil
}
