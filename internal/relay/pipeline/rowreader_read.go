package pipeline

import (
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/problem"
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
func (r reading) row() *mapping.Row { return r.page.Find(r.insert.id) }

// isPending reports whether the insert's row is pending and due, and no earlier session has stored it.
func (r reading) isPending() bool {
	return r.insert.foundAt == 0 && judgeRow(pendingRows, r.row(), r.page, r.insert.event.DueAt) == ""
}

// readRows reads the current rows of the inserts. As in readPages, the result can be shorter than the input, but it always
// includes the first insert. An event without a row needs no page, but the gate must admit it.
func (rr *rowReader) readRows(inserts []insert) ([]reading, error) {
	p := rr.publisher
	if first := &inserts[0].event; first.Emitted {
		if err := p.awaitCommit(first); err != nil {
			return nil, err
		}
	}
	if rr.isRepeat(&inserts[0].event) {
		defer rr.report.Board.Clear(problem.RequestAwaitsLock, "")
	}
	for {
		pages, err := p.readPages(len(inserts), func(i int) wantedRow { return rr.describeRow(&inserts[i]) }, slotKind)
		readings := make([]reading, 0, len(pages))
		for i, page := range pages {
			in := &inserts[i]
			if in.event.Emitted && !p.gate.Admits(in.event.XID, in.event.Position.Commit) {
				break
			}
			readings = append(readings, reading{insert: in, page: page})
		}
		if !rr.mustAwaitTable(readings) {
			return readings, err
		}
		if err := wait.For(p.ctx, time.Second); err != nil {
			return nil, err
		}
	}
}

func (rr *rowReader) describeRow(in *insert) wantedRow {
	if in.event.Emitted {
		return wantedRow{}
	}
	return wantedRow{id: in.id, xid: in.event.XID, created: rr.publisher.partitionTime(&in.event)}
}
