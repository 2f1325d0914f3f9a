package pipeline

import (
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/relay/rowread"
)

// reading pairs an insert with the result of the query for its row. The page field is nil for an event of outbox_emit, which has no row.
type reading struct {
	insert *insert
	page   *rowread.Page
	// isSendable is true if judgeInsert has already decided that this insert is to be sent.
	isSendable bool
}

// row returns the insert's current row. It returns nil if the row was deleted, or if the event never had one.
func (r reading) row() *mapping.Row {
	if r.page == nil {
		return nil
	}
	return r.page.Rows[r.insert.id]
}

// isPending reports whether the insert's row is pending and due, and no earlier session has stored it.
func (r reading) isPending() bool {
	return r.row() != nil && r.insert.foundAt == 0 && judgeRow(r.row(), r.page, r.insert.event.DueAt) == ""
}

// tableGroups holds inserts by table. The tables are in the order of their first inserts.
type tableGroups struct {
	wanted []rowread.Wanted
	// first has each table's first insert.
	first []*insert
	// indexes maps a table's name, as in event ids, to its index in the slices.
	indexes map[string]int
}

func (rr *rowReader) groupByTable(inserts []insert) tableGroups {
	groups := tableGroups{indexes: map[string]int{}}
	for i := range inserts {
		in := &inserts[i]
		if in.event.Emitted {
			continue
		}
		table, _ := event.CutTable(in.id)
		if _, isKnown := groups.indexes[table]; !isKnown {
			groups.indexes[table] = len(groups.wanted)
			groups.wanted = append(groups.wanted, rowread.Wanted{})
			groups.first = append(groups.first, in)
		}
		wanted := &groups.wanted[groups.indexes[table]]
		wanted.IDs = append(wanted.IDs, in.id)
		wanted.XIDs = append(wanted.XIDs, in.event.XID)
		wanted.Created.Add(rr.publisher.partitionTime(&in.event))
	}
	return groups
}

// readRows reads the current rows of the inserts, from all tables in one round trip. It stops at a size limit, or at an insert
// whose transaction isn't visible yet. So the result can be shorter than the input, but it always includes the first insert.
func (rr *rowReader) readRows(inserts []insert) ([]reading, error) {
	inserts = inserts[:min(len(inserts), rr.readLimit)]
	// Wait only for the first insert's transaction to become visible. Waiting for later transactions would delay rows that can
	// be sent already.
	var awaited uint32
	if first := &inserts[0].event; !first.Emitted {
		awaited = first.XID
	} else if err := rr.publisher.awaitCommit(first); err != nil {
		return nil, err
	}
	groups := rr.groupByTable(inserts)
	pages, err := rr.readPages(groups, awaited)
	if err != nil {
		return nil, err
	}
	readings := groups.pairWithPages(inserts, pages, rr.publisher.gate)
	rr.readLimit = min(2*rr.readLimit, pageInserts)
	if len(pages) > 1 && rowread.CountBytes(pages) >= pageRowBytes {
		rr.readLimit = len(readings)
	}
	return readings, nil
}

// pairWithPages returns a reading for each insert, up to the first one that its table's page doesn't answer. An event
// without a row needs no page, but the gate must admit it.
func (g tableGroups) pairWithPages(inserts []insert, pages []*rowread.Page, gate CommitGate) []reading {
	readings := make([]reading, 0, len(inserts))
	taken := make([]int, len(pages))
	for i := range inserts {
		in := &inserts[i]
		if in.event.Emitted && !gate.Admits(in.event.XID, in.event.Position.Commit) {
			break
		}
		if in.event.Emitted {
			readings = append(readings, reading{insert: in})
			continue
		}
		name, _ := event.CutTable(in.id)
		table := g.indexes[name]
		page := pages[table]
		taken[table]++
		if taken[table] > page.Answered || !page.Unreadable && !page.Snapshot.Visible(in.event.XID) {
			break
		}
		readings = append(readings, reading{insert: in, page: page})
	}
	return readings
}
