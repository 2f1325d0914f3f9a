package recording

import (
	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/rowversion"
)

// changedRows has the rows that differed from their messages, if the relay follows inserts. Such a row can also be a later insert with
// the same id, so it is reported only if the slot hasn't delivered one by then. The value is where WAL ended at the comparison.
type changedRows map[string]pglogrepl.LSN

// maxChangedRows bounds these rows. More of them would say nothing new.
const maxChangedRows = 100

// note adds the rows that differed when the items were recorded, and removes those for which the items have a later insert.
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

// report raises the problem for the rows whose comparison is older than an LSN up to which everything is recorded.
func (c changedRows) report(board *problem.Board, recorded pglogrepl.LSN) {
	for id, compared := range c {
		if compared <= recorded {
			board.Raise(problem.RowsDiffer, "", "id", id)
			delete(c, id)
		}
	}
}
