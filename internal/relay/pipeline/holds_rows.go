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

// beginPage reads the holds of a page of rows, for any batch but a replay. It returns the ids of the rows that are followers, and
// that the batch releases.
func (h *holds) beginPage(kind *rowKind, rows map[string]*mapping.Row) (released map[string]bool, _ error) {
	clear(h.page)
	mustRead := h.known.countRejected() > maxRejected
	var failed []string
	for id, row := range rows {
		if row == nil {
			continue
		}
		mustRead = mustRead || h.mayBeHeld(&row.Event)
		if kind.sends == pendingRowsAndFollowers && string(row.Event.Status) == "failed" {
			failed = append(failed, id)
		}
	}
	if mustRead {
		if err := h.readPageHolds(rows); err != nil {
			return nil, err
		}
	}
	return h.findFollowers(failed)
}

// readPageHolds fills h.page. It reads one entry more than the page has rows of that aggregate, to see whether any comes after them.
func (h *holds) readPageHolds(rows map[string]*mapping.Row) error {
	if err := h.publisher.drain(); err != nil {
		return err
	}
	if err := h.awaitListed(); err != nil {
		return err
	}
	limits := map[event.Aggregate]int{}
	for _, row := range rows {
		if row == nil {
			continue
		}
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

// findFollowers returns those of the ids whose rows are parked as followers.
func (h *holds) findFollowers(ids []string) (map[string]bool, error) {
	if len(ids) == 0 {
		return nil, nil
	}
	states, err := h.list.ReadStates(h.publisher.ctx, ids)
	followers := map[string]bool{}
	for id, state := range states {
		if state == record.Following {
			followers[id] = true
		}
	}
	return followers, err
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

// beginPage prepares a page of rows for their holds. A follower's row says "failed", but a batch that releases it treats it as pending.
func (t *tableRows) beginPage(b *batch, rows map[string]*mapping.Row) (err error) {
	if !b.kind.obeysHolds {
		return nil
	}
	t.released, err = t.publisher.holds.beginPage(b.kind, rows)
	for id, isReleased := range t.released {
		if isReleased {
			rows[id].Event.Status = []byte("pending")
		}
	}
	return err
}

// sendUnlessHeld sends a row of the page, or parks it if an earlier event of its aggregate is still parked.
func (t *tableRows) sendUnlessHeld(index uint64, row *mapping.Row) error {
	p := t.publisher
	e := &row.Event
	first := p.holds.admitRow(e)
	if first == "" {
		return p.sendRow(index, row)
	}
	// A row that is in this hold as a follower already needs no second failure.
	aggregate, _ := p.holds.findAggregate(e)
	if t.released[string(e.ID)] && slices.Contains(p.holds.page[aggregate].next, string(e.ID)) {
		return p.skipEvent(index, p.position.Commit)
	}
	return p.rejectEvent(index, e, describeFollower(first))
}
