package pipeline

import (
	"slices"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox/mapping"
)

// pageHold is the state of one aggregate's hold while a page of rows is published.
type pageHold struct {
	// next has the ids of the hold's first entries that weren't sent yet. A row may be sent if it is the first of them, or if none is left.
	next []string
	// blocker is the id of a row of this page that was parked for a fault of its own. No later row may be sent then.
	blocker string
}

// beginPage fills h.page for a page of rows. It reads one entry more than the page has rows of an aggregate, to see whether any comes
// after them.
func (h *holds) beginPage(rows []*mapping.Row) error {
	clear(h.page)
	if h.publisher.kind() == retryKind {
		if err := h.addRetried(rows); err != nil {
			return err
		}
	}
	mayBeHeld := func(row *mapping.Row) bool { return h.mayBeHeld(&row.Event) }
	if !slices.ContainsFunc(rows, mayBeHeld) && h.known.countRejected() <= maxRejected {
		return nil
	}
	if err := h.publisher.drain(); err != nil {
		return err
	}
	if err := h.awaitListed(); err != nil {
		return err
	}
	limits := map[event.Aggregate]int{}
	for _, row := range rows {
		if aggregate, canHold := h.findAggregate(&row.Event); canHold && h.known.isListed(aggregate) {
			limits[aggregate] = max(limits[aggregate], 1) + 1
		}
	}
	holds, err := h.trim(limits)
	h.hasTouchedHold = h.hasTouchedHold || len(holds) > 0
	for aggregate, entries := range holds {
		var next []string
		for _, entry := range entries {
			next = append(next, entry.ID)
		}
		h.page[aggregate] = pageHold{next: next}
	}
	return err
}

// addRetried gives a place to the retried rows that have none, such as those that a release without holds has parked.
func (h *holds) addRetried(rows []*mapping.Row) error {
	var entries []record.HoldEntry
	aggregates := map[string]event.Aggregate{}
	for _, row := range rows {
		if aggregate, canHold := h.findAggregate(&row.Event); canHold {
			entries = append(entries, record.HoldEntry{Aggregate: aggregate, ID: string(row.Event.ID)})
			aggregates[string(row.Event.ID)] = aggregate
		}
	}
	if len(entries) == 0 {
		return nil
	}
	added, err := h.list.AddRetried(h.publisher.ctx, entries)
	for _, id := range added {
		h.known.add(aggregates[id])
	}
	return err
}

// admitRow returns the id of the event that a row of the page must wait for. If it returns an empty id, the row counts as sent.
func (h *holds) admitRow(e *event.Event) (first string) {
	if len(h.page) == 0 {
		return ""
	}
	aggregate, _ := h.findAggregate(e)
	hold := h.page[aggregate]
	switch {
	case hold.blocker != "" || len(hold.next) == 0:
		return hold.blocker
	case hold.next[0] != string(e.ID):
		return hold.next[0]
	}
	h.page[aggregate] = pageHold{next: hold.next[1:]}
	return ""
}

// endBatch asks for a search for followers if the batch has touched a hold. A retry may have published that hold's first event.
func (h *holds) endBatch() {
	if h.hasTouchedHold {
		h.askForSearch()
	}
	h.hasTouchedHold = false
	clear(h.page)
}

// sendUnlessHeld sends a row of the page, or parks it if an earlier event of its aggregate is still parked.
func (h *holds) sendUnlessHeld(index uint64, row *mapping.Row) error {
	p := h.publisher
	e := &row.Event
	isFollower := string(e.Status) == "failed" && p.kind().sends == pendingRowsAndFollowers
	// Clear a follower's status. Otherwise the sender would treat it as an event that was parked for its own fault.
	if isFollower {
		e.Status = nil
	}
	first := h.admitRow(e)
	if first == "" {
		return p.sendRow(index, row)
	}
	// A row that is in this hold as a follower already needs no second failure.
	aggregate, _ := h.findAggregate(e)
	if isFollower && slices.Contains(h.page[aggregate].next, string(e.ID)) {
		return p.skipEvent(index, p.position.Commit)
	}
	return p.rejectEvent(index, e, describeFollower(first))
}
