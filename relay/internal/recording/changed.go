package recording

import (
	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/rowversion"
)

// changedRows tracks rows that differed from their messages when their events were recorded, with OUTBOX_FOLLOW=inserts. It
// maps each row's id to the end of WAL at that time.
//
// Such a row may simply be a later insert with the same id, which is no problem. So the row is reported only if the slot
// reaches that LSN without delivering such an insert.
type changedRows map[string]pglogrepl.LSN

// maxChangedRows limits the size of changedRows. A few examples are enough to report the problem.
const maxChangedRows = 100

// note starts to track the rows with the given ids. It drops an id if the items contain a later insert with that id, since this
// explains why the row differs from its message.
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

// report raises problem.RowsDiffer for each changed row that no later insert has explained, and then forgets the row. It judges
// a row only once the relay has recorded all WAL up to the row's LSN in c.
func (c changedRows) report(board *problem.Board, recorded pglogrepl.LSN) {
	for id, compared := range c {
		if compared <= recorded {
			board.Raise(problem.RowsDiffer, "", "id", id)
			delete(c, id)
		}
	}
}
