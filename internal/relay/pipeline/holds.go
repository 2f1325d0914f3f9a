package pipeline

// A parked event holds its aggregate: later events of that aggregate are parked behind it, as followers. Postgres has the list of
// each aggregate's parked events, which is called its hold.
//
//   - holds_known.go remembers which aggregates may have a hold, so that all other events need no query.
//   - holds_slot.go finds the followers among the slot's events, and holds_rows.go those among a batch of rows.
//   - holds_release.go publishes followers once nothing is left before them.

import (
	"context"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/sink/message"
)

// holds keeps an aggregate's events in order behind a parked one. Only the goroutine that has the turn uses it, unless a comment
// says otherwise.
type holds struct {
	publisher *publisher
	list      HoldList
	tables    outbox.Table
	known     heldAggregates

	// listedEarlier has the followers that an earlier session has listed and not recorded. This session parks them, even if
	// their hold has ended.
	listedEarlier record.ListedFollowers
	// verdicts has the decisions about queued events from the slot, by their indexes in the tracker.
	verdicts map[uint64]verdict
	// unrecordedBytes is the size of the listed followers that may be in the tracker. lastListed is the index of the last one.
	unrecordedBytes int
	lastListed      uint64

	// page has the holds of the rows that are being published from the table.
	page map[event.Aggregate]pageHold
	// hasTouchedHold is true if the current batch has had a row of an aggregate with a hold.
	hasTouchedHold bool
	// wake asks for an early search for followers that can be published. It has a buffer of one.
	wake chan struct{}
}

func newHolds(p *publisher, c Config) *holds {
	h := &holds{publisher: p, list: c.HoldList, tables: c.Tables, listedEarlier: c.Holds.Followers,
		verdicts: map[uint64]verdict{}, page: map[event.Aggregate]pageHold{}, wake: make(chan struct{}, 1)}
	h.known.listed = map[event.Aggregate]struct{}{}
	h.known.rejected = map[event.Aggregate]string{}
	for _, aggregate := range c.Holds.Aggregates {
		h.known.add(aggregate)
	}
	return h
}

// findAggregate returns the event's aggregate, if the event can hold or follow. That needs a row which shows whether the event is
// published, since a follower is published from its row later. Safe for concurrent use.
func (h *holds) findAggregate(e *event.Event) (aggregate event.Aggregate, canHold bool) {
	if len(e.AggregateID) == 0 || e.Emitted || h.tables.Mode == outbox.Keep {
		return aggregate, false
	}
	table, _ := h.tables.Identify(string(e.ID))
	return event.Aggregate{Table: table, Digest: e.DigestAggregate()}, true
}

// mayBeHeld reports whether the event's aggregate may have a hold. It does no I/O.
func (h *holds) mayBeHeld(e *event.Event) bool {
	if h.known.size.Load() == 0 {
		return false
	}
	aggregate, canHold := h.findAggregate(e)
	return canHold && h.known.has(aggregate)
}

// describeFollower returns the reason for parking an event behind the one with the given id.
func describeFollower(first string) string { return fault.ParkedAsFollower.Reason(first) }

// noteParked is called when the pipeline itself parks an event. No later event has reached the sender yet.
func (h *holds) noteParked(e *event.Event, reason string) {
	aggregate, canHold := h.findAggregate(e)
	if !canHold {
		return
	}
	h.known.add(aggregate)
	if h.publisher.kind() != slotKind && !fault.ParkedAsFollower.Begins(reason) {
		h.page[aggregate] = pageHold{next: h.page[aggregate].next, blocker: string(e.ID)}
	}
}

// noteRejected is called by the sender's goroutine when an event that it had accepted is parked. The sender may have later events
// of that aggregate, too, which CheckHold stops from now on.
func (h *holds) noteRejected(ctx context.Context, index uint64, e *event.Event, reason string) error {
	aggregate, canHold := h.findAggregate(e)
	if !canHold {
		return nil
	}
	id := string(e.ID)
	if !fault.ParkedAsFollower.Begins(reason) {
		states, err := h.list.ReadStates(ctx, []string{id})
		if err != nil || states[id].IsOver() {
			return err
		}
	}
	h.known.addRejected(aggregate, id, index)
	return nil
}

// CheckHold returns a *message.RejectedError if the sender has rejected an earlier event of the same aggregate. It implements
// sink.Listener.
func (p *publisher) CheckHold(e *event.Event) error {
	h := p.holds
	if h.known.size.Load() == 0 || !p.kind().obeysHolds {
		return nil
	}
	aggregate, canHold := h.findAggregate(e)
	if first, isRejected := h.known.findRejected(aggregate); canHold && isRejected {
		return &message.RejectedError{Reason: describeFollower(first)}
	}
	return nil
}

// awaitListed waits until Postgres has the entries of all events that were parked so far. If the sender has rejected any, it also
// waits until the sender is empty, since more followers may be in there.
func (h *holds) awaitListed() error {
	p := h.publisher
	if h.known.countRejected() > 0 {
		if err := p.sender.Drain(p.ctx); err != nil {
			return err
		}
		p.barrier.raiseTo(h.known.takeRejected())
	}
	return p.awaitBarrier()
}

// trim returns the first entries of the aggregates' holds, and forgets the aggregates that have none. Call awaitListed first.
func (h *holds) trim(limits map[event.Aggregate]int) (map[event.Aggregate][]record.HoldEntry, error) {
	if len(limits) == 0 {
		return nil, nil
	}
	entries, err := h.list.Trim(h.publisher.ctx, limits)
	if err != nil {
		return nil, err
	}
	for aggregate := range limits {
		if len(entries[aggregate]) == 0 {
			h.known.remove(aggregate)
		}
	}
	return entries, nil
}
