package pipeline

import (
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/rowread"
)

// wantedRow names a row to read. Its id is empty for an event without a row.
type wantedRow struct {
	id string
	// xid is the transaction that has inserted the row, or 0 if that is known to be visible.
	xid uint32
	// created is the time that tells the row's partition, or zero.
	created time.Time
}

// readPages reads up to count rows of any tables, which describe returns by their index. It returns the page that answers each row, or
// nil for an empty id. Only the reader's goroutine calls it.
//
// The result ends at a size limit, or before an insert that isn't visible yet, but it always includes the first row. Waiting for
// later transactions would delay rows that can be sent already.
func (p *publisher) readPages(count int, describe func(int) wantedRow, kind *rowKind) ([]*rowread.Page, error) {
	tables, places := groupByTable(min(count, p.readLimit), describe)
	answers := make([]*rowread.Page, len(places))
	if len(tables) == 0 {
		return answers, nil
	}
	query := rowread.Query{Tables: tables, AwaitedXID: describe(0).xid, LargestEvent: p.sender.LargestEvent(), IfLocked: rowread.LeaveToBackfill}
	if kind.sends == allRows {
		query.IfLocked = rowread.WaitForLock
	} else if p.followsRows {
		query.IfLocked = rowread.LeaveToSweep
	}
	// Send buffered messages now, so that they don't wait for the query.
	p.sender.Flush()
	pages, err := p.rows.Read(p.ctx, query)
	if err != nil {
		return nil, err
	}
	for i, place := range places {
		if place.table < 0 {
			continue
		}
		answers[i] = pages[place.table]
		if !answers[i].Answers(tables[place.table], place.row) {
			answers = answers[:i]
			break
		}
	}
	p.readLimit = min(2*p.readLimit, backfillRows)
	if len(pages) > 1 && rowread.CountBytes(pages) >= rowread.PageBytes {
		p.readLimit = len(answers)
	}
	return answers, nil
}

// rowPlace has the index of a row's table in a query, and that of the row among the table's. The table is -1 for an empty id.
type rowPlace struct{ table, row int }

// groupByTable returns the rows of each table, in the order of the tables' first rows, and the place of each row.
func groupByTable(count int, describe func(int) wantedRow) (tables []rowread.Wanted, places []rowPlace) {
	indexes := map[string]int{}
	for i := range count {
		row := describe(i)
		if row.id == "" {
			places = append(places, rowPlace{table: -1})
			continue
		}
		name, _ := event.CutTable(row.id)
		if _, isKnown := indexes[name]; !isKnown {
			indexes[name] = len(tables)
			tables = append(tables, rowread.Wanted{})
		}
		wanted := &tables[indexes[name]]
		places = append(places, rowPlace{table: indexes[name], row: len(wanted.IDs)})
		wanted.IDs = append(wanted.IDs, row.id)
		wanted.XIDs = append(wanted.XIDs, row.xid)
		wanted.Created.Add(row.created)
	}
	return tables, places
}
