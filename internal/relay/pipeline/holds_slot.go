package pipeline

// Parking an event normally stops all sending until Postgres has recorded it. For each follower of a busy aggregate, that would be
// too slow. So the followers among the queued events are listed in Postgres with one statement, before any later event is sent. Matching
// leaves listed followers out, so they need no barrier.

import (
	"maps"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
)

// verdict says whether an event from the slot is a follower.
type verdict struct {
	// first is the id of the event that it is parked behind. It is empty if the event is to be sent.
	first string
	// isListed is true if Postgres has the follower's entry already.
	isListed bool
}

// trackedEvent is an event from the slot, with its index in the tracker.
type trackedEvent struct {
	index uint64
	event *event.Event
}

// needsVerdict reports whether the event can't be handled before judge has seen it.
func (h *holds) needsVerdict(index uint64, e *event.Event) bool {
	if !h.mayBeHeld(e) && !h.listedEarlier.Has(e) {
		return h.known.size.Load() > maxRejected && h.known.countRejected() > maxRejected
	}
	_, isJudged := h.verdicts[index]
	return !isJudged
}

// judge decides which of the events are followers, and lists those in Postgres. The events must be in order, and begin with the
// next one to be sent. The gate must admit them all.
func (h *holds) judge(events []trackedEvent) error {
	// Send buffered messages now, so that they don't wait for the queries.
	h.publisher.sender.Flush()
	if err := h.awaitListed(); err != nil {
		return err
	}
	maps.DeleteFunc(h.verdicts, func(index uint64, _ verdict) bool { return index < events[0].index })
	limits := map[event.Aggregate]int{}
	for _, tracked := range events {
		if aggregate, canHold := h.findAggregate(tracked.event); canHold && h.known.isListed(aggregate) {
			limits[aggregate] = 1
		}
	}
	entries, err := h.trim(limits)
	if err != nil {
		return err
	}
	return h.addFollowers(h.selectFollowers(events, entries))
}

// selectFollowers gives a verdict to each event whose aggregate has a hold. It returns the followers that aren't listed yet.
func (h *holds) selectFollowers(events []trackedEvent, entries map[event.Aggregate][]record.HoldEntry) (followers []trackedEvent) {
	for _, tracked := range events {
		e := tracked.event
		aggregate, _ := h.findAggregate(e)
		hold := entries[aggregate]
		_, isJudged := h.verdicts[tracked.index]
		switch {
		case isJudged:
		case h.listedEarlier.Has(e) && len(hold) == 0:
			// The row was deleted or given another aggregate, but matching has left the event out.
			h.verdicts[tracked.index] = verdict{first: string(e.ID), isListed: true}
		case h.listedEarlier.Has(e):
			h.verdicts[tracked.index] = verdict{first: hold[0].ID, isListed: true}
		case len(hold) == 0:
		case hold[0].ID == string(e.ID):
			// The slot delivers the parked event again, or a new row has its id.
			h.verdicts[tracked.index] = verdict{}
		default:
			h.verdicts[tracked.index] = verdict{first: hold[0].ID}
			followers = append(followers, tracked)
		}
	}
	return followers
}

// addFollowers adds the followers to their holds. It lets those be sent whose rows are gone, since nothing could publish them later.
func (h *holds) addFollowers(followers []trackedEvent) error {
	if len(followers) == 0 {
		return nil
	}
	ctx := h.publisher.ctx
	ids := make([]string, len(followers))
	for i, tracked := range followers {
		ids[i] = string(tracked.event.ID)
	}
	states, err := h.list.ReadStates(ctx, ids)
	if err != nil {
		return err
	}
	var entries []record.HoldEntry
	indexes := map[string]uint64{}
	for i, tracked := range followers {
		_, isRepeated := indexes[ids[i]]
		if states[ids[i]].IsOver() {
			h.verdicts[tracked.index] = verdict{}
		} else if !isRepeated {
			aggregate, _ := h.findAggregate(tracked.event)
			entries = append(entries, record.HoldEntry{Aggregate: aggregate, ID: ids[i], IsFollower: true, Position: tracked.event.Position})
			indexes[ids[i]] = tracked.index
		}
	}
	if len(entries) == 0 {
		return nil
	}
	listed, err := h.list.AddFollowers(ctx, entries)
	for _, id := range listed {
		h.verdicts[indexes[id]] = verdict{first: h.verdicts[indexes[id]].first, isListed: true}
	}
	return err
}

// parkIfFollower parks an event from the slot if an earlier event of its aggregate is parked. It returns false if the event is to be sent.
func (h *holds) parkIfFollower(index uint64, e *event.Event) (isParked bool, _ error) {
	if h.needsVerdict(index, e) {
		if err := h.judge([]trackedEvent{{index, e}}); err != nil {
			return false, err
		}
	}
	switch v := h.verdicts[index]; {
	case v.first == "":
		return false, nil
	case v.isListed:
		return true, h.parkListed(index, e, v.first)
	default:
		return true, h.publisher.rejectEvent(index, e, describeFollower(v.first))
	}
}

// parkListed parks a follower that is listed already. The tracker holds parked events whole, so parkListed waits for the recorder
// once they take barrierBytes.
func (h *holds) parkListed(index uint64, e *event.Event, first string) error {
	p := h.publisher
	if _, recorded := p.tracker.Progress(); h.lastListed < recorded {
		h.unrecordedBytes = 0
	}
	h.unrecordedBytes += e.Size()
	h.lastListed = index
	p.trackAsParked(index, e, describeFollower(first), nil)
	if h.unrecordedBytes <= barrierBytes {
		return nil
	}
	p.barrier.raiseTo(index)
	return p.awaitBarrier()
}
