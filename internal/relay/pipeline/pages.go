package pipeline

import (
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/rowread"
)

// pageReader reads rows from any tables, for the jobs and for OUTBOX_FOLLOW=rows. Only the reader's goroutine uses it.
type pageReader struct {
	publisher *publisher
	// limit is the number of rows to ask for at once, up to maxLimit. It shrinks if the rows of several tables exceed
	// rowread.PageBytes, since the rest is read in vain.
	limit, maxLimit int
}

func newPageReader(p *publisher) *pageReader {
	limit := backfillRows
	// The application may change these rows, so they shouldn't wait long after they were read.
	if p.followsRows {
		limit = pageInserts
	}
	return &pageReader{publisher: p, limit: limit, maxLimit: limit}
}

// wantedRow names a row to read. Its id is empty for an event without a row.
type wantedRow struct {
	id string
	// xid is the transaction that has inserted the row, or 0 if that is known to be visible.
	xid uint32
	// created is the time that tells the row's partition, or zero.
	created time.Time
}

// read reads up to count rows, which describe returns by their index. It returns the page that answers each row, or nil for an
// empty id.
//
// The result ends at a size limit, or before an insert that isn't visible yet, but it always includes the first row. Waiting for
// later transactions would delay rows that can be sent already.
func (r *pageReader) read(count int, describe func(int) wantedRow, ifLocked rowread.LockPolicy) ([]*rowread.Page, error) {
	p := r.publisher
	tables, places := groupByTable(min(count, r.limit), describe)
	if len(tables) == 0 {
		return make([]*rowread.Page, len(places)), nil
	}
	// Send buffered messages now, so that they don't wait for the query.
	p.sender.Flush()
	pages, err := p.rows.Read(p.ctx, rowread.Query{Tables: tables, AwaitedXID: describe(0).xid, LargestEvent: p.sender.LargestEvent(), IfLocked: ifLocked})
	if err != nil {
		return nil, err
	}
	answers := make([]*rowread.Page, 0, len(places))
	for _, place := range places {
		if place.table < 0 {
			answers = append(answers, nil)
			continue
		}
		page := pages[place.table]
		xid := tables[place.table].XIDs[place.row]
		if place.row >= page.Answered || xid != 0 && !page.Unreadable && !page.Snapshot.Visible(xid) {
			break
		}
		answers = append(answers, page)
	}
	r.limit = min(2*r.limit, r.maxLimit)
	if len(pages) > 1 && rowread.CountBytes(pages) >= rowread.PageBytes {
		r.limit = len(answers)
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

// readIDs is read for rows that are visible already.
func (r *pageReader) readIDs(ids []string, kind *rowKind) ([]*rowread.Page, error) {
	return r.read(len(ids), func(i int) wantedRow { return wantedRow{id: ids[i]} }, r.chooseLockPolicy(kind))
}

func (r *pageReader) chooseLockPolicy(kind *rowKind) rowread.LockPolicy {
	switch {
	case kind.sends == allRows:
		return rowread.WaitForLock
	case r.publisher.followsRows:
		return rowread.LeaveToSweep
	}
	return rowread.LeaveToBackfill
}
