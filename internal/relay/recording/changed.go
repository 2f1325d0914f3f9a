package recording

import (
	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/problem"
)

// changedRows tracks rows that differ from their published messages. With OUTBOX_FOLLOW=inserts, updates are not published, so
// the relay warns about such rows.
//
// The difference is harmless if the row was deleted and inserted again. To rule that out, the warning waits until the slot has
// caught up. The map's key is the row id, and its value is the LSN to wait for.
type changedRows map[string]pglogrepl.LSN

// maxChangedRows limits the size of changedRows. A few examples are enough to report the problem.
const maxChangedRows = 100

// note adds the ids of rows that differ from their published messages. The items are the events that were just recorded. If
// they show that a row was inserted a second time, the difference is harmless, and note drops that row's id.
func (c changedRows) note(changed []string, items []tracker.Item, walEnd pglogrepl.LSN) {
	if len(changed)+len(c) == 0 {
		return
	}
	events := map[string]int{}
	for _, item := range items {
		delete(c, string(item.ID))
		if item.Version != (rowversion.Version{}) || events[string(item.ID)] > 0 {
			events[string(item.ID)]++
		}
	}
	for _, id := range changed {
		if events[id] == 1 && len(c) < maxChangedRows {
			c[id] = walEnd
		}
	}
}

// takeProven removes and returns the ids of rows that were updated after their insert. That is proven only once the relay has
// reached the LSN stored for the row. Until then, a second insert could still explain the change.
func (c changedRows) takeProven(recorded pglogrepl.LSN) (ids []string) {
	for id, compared := range c {
		if compared <= recorded {
			ids = append(ids, id)
			delete(c, id)
		}
	}
	return ids
}

// reportChangedRows warns about the rows that differ from their messages.
func (r *Recorder) reportChangedRows() {
	for _, id := range r.changed.takeProven(r.tracker.Safe()) {
		r.report.Board.Raise(problem.RowsDiffer, "", "id", id)
		r.incidents.add(provenance.ChangedRows, id)
	}
}
