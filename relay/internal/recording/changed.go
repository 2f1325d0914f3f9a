package recording

import (
	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/rowversion"
)

// changedRows has the ids of rows that no longer matched their messages when they were marked, with OUTBOX_FOLLOW=inserts. Such
// a row may be a later insert with the same id, which is no problem. So each id maps to the end of WAL at that time, and is
// reported only if the slot reaches that LSN without such an insert.
type changedRows map[string]pglogrepl.LSN

// maxChangedRows limits the size of changedRows. A few examples are enough to report the problem.
const maxChangedRows = 100

// note adds the ids in changed. It removes the ids for which items has a later insert, since that explains the difference.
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

// report raises problem.RowsDiffer for each row whose LSN the relay has passed, and then forgets the row.
func (c changedRows) report(board *problem.Board, recorded pglogrepl.LSN) {
	for id, compared := range c {
		if compared <= recorded {
			board.Raise(problem.RowsDiffer, "", "id", id)
			delete(c, id)
		}
	}
}
