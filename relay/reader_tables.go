package relay

import (
	"context"

	"outbox-relay/decoder"
	"outbox-relay/internal/skipped"
	"outbox-relay/internal/tableset"
	"outbox-relay/internal/wait"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
)

// newDecoder returns a decoder for the events of the session's tables after a position.
func newDecoder(db *database, from event.Position) *decoder.Decoder {
	first, columns := db.table, db.table.Columns
	if len(db.tables.Members) > 1 { // an interim session can have more tables than are configured
		columns.First = event.TableName{Schema: first.Schema, Table: first.Name}
	}
	d := decoder.New(first.Layout.OID, columns, first.Layout.Proof)
	d.Resume(from)
	for _, m := range db.tables.Members {
		if e := db.tables.Entry(m); !e.Excluded {
			d.Add(decoder.Table{OID: m.Table.Layout.OID, Naming: m.Table.Naming, Proof: m.Table.Layout.Proof,
				Predecessors: db.predecessors[m.Table.Layout.OID], Dropped: e.Dropped, RowsOnly: m.SecretHidden})
		}
	}
	return d
}

// ignoredTables has the tables whose events the reader passes without asking again: for the transactions that the
// snapshot sees, or with nil for the whole session.
type ignoredTables map[decoder.OtherTable]*outbox.Snapshot

// handleUnknownTable carries out the tableset.Decision about an event that the decoder has no table for. Nothing
// after the event is sent before, so the stream never lacks an event in front of others.
func (r *reader) handleUnknownTable(other decoder.OtherTable) error {
	e, inWAL := &r.decoder.Event, tableset.Name(r.decoder.NameInWAL(other.OID))
	if !r.table.Several() && !other.Emitted && inWAL != (tableset.Name{Schema: r.table.Schema, Table: r.table.Name}) {
		return nil
	}
	if err := r.doFirst(); err != nil || r.first.due || e.Position.Commit < r.done.Commit {
		return err // without an error, an earlier session has passed the event
	}
	if seen, ok := r.ignored[other]; ok && (seen == nil || seen.Visible(e.XID)) {
		return nil
	}
	r.publisher.chain.Flush()
	var decision tableset.Decision
	var before outbox.State
	err := r.recorder.visible(r.publisher.ctx, e.XID, func(ctx context.Context, db *database) (err error) {
		if before, err = db.table.Now(ctx, db.sql); err == nil {
			decision, err = db.tables.Decide(ctx, other, inWAL)
		}
		return err
	})
	if err != nil {
		return err
	}
	switch decision {
	case tableset.Restart:
		return tableset.ErrChanged
	case tableset.AwaitTable:
		return r.awaitTable(other.OID)
	case tableset.ReportLost:
		r.recorder.skips.add(skipped.Skip{Reason: skipped.Table, Position: e.Position})
		r.report.causes.joined.Fault("the slot has events of a table that was replaced or has left: they are not published", "table_oid", other.OID,
			"remedy", "write these events again; stop the writers and run `outbox-relay wait` before you remove a table")
		r.report.causes.joined.Lapse("no more events of tables that have left")
	case tableset.Ignore, tableset.LeavePending:
	}
	// No backfill finds emitted events, so ask again where the table may join, or more may be lost.
	if r.ignored[other] = nil; other.Emitted && (r.table.Several() || decision == tableset.ReportLost) {
		r.ignored[other] = &before.Snapshot
	}
	return nil
}

// awaitTable blocks until the reading ends. The recorder ends it once the table can be used, or is gone.
func (r *reader) awaitTable(oid uint32) error {
	for {
		r.report.causes.joined.Fault("all tables wait for an event of outbox_emit whose table can't be used", "table_oid", oid, "remedy", "fix the table that `outbox-relay status` names")
		r.report.causes.joined.Lapse("no more events wait for their table")
		if err := wait.For(r.publisher.ctx, checkEvery); err != nil {
			return err
		}
	}
}
