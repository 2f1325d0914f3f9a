package recording

import (
	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/rowversion"
)

// changedRows tracks rows that the application seems to have updated after their insert. With OUTBOX_FOLLOW=inserts, updates
// are not published, so the relay warns about such rows.
//
// But a row may instead have been deleted and inserted again with the same id, which is fine. So the map holds, by row id,
// where WAL ended when the difference was noticed. The relay warns only if it reads up to there without finding a second
// insert.
type changedRows map[string]pglogrepl.LSN

// maxChangedRows limits the size of changedRows. A few examples are enough to report the problem.
const maxChangedRows = 100

// note remembers the ids of rows that differ from their published messages. It also looks through the events that were just
// recorded (items) for a second insert of such an id. That is a harmless cause for the difference, so the id is forgotten.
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

// report warns about the rows that were updated after their insert, and then forgets them. It leaves a row for later while
// unprocessed WAL could still show that the row was inserted again instead.
func (c changedRows) report(board *problem.Board, recorded pglogrepl.LSN) {
	for id, compared := range c {
		if compared <= recorded {
			board.Raise(problem.RowsDiffer, "", "id", id)
			delete(c, id)
		}
	}
}
