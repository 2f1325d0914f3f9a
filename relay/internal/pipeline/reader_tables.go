package pipeline

import (
	"time"

	"outbox-relay/decoder"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/skipped"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
)

// ignoredTables has the tables whose events the reader passes without asking again: for the transactions that the
// snapshot sees, or with nil for the whole session.
type ignoredTables map[decoder.OtherTable]*outbox.Snapshot

// handleUnknownTable carries out the tableset.Decision about an event that the decoder has no table for. Nothing
// after the event is sent before, so the stream never lacks an event in front of others.
func (r *reader) handleUnknownTable(other decoder.OtherTable) error {
	e := &r.decoder.Event
	inWAL := tableset.Name(r.decoder.NameInWAL(other.OID))
	if !r.table.Several() && !other.Emitted && inWAL != (tableset.Name{Schema: r.table.Schema, Table: r.table.Name}) {
		return nil
	}
	if err := r.publishFirstWork(); err != nil || r.first.due || e.Position.Commit < r.done.Commit {
		return err // without an error, an earlier session has passed the event
	}
	if seen, ok := r.ignored[other]; ok && (seen == nil || seen.Visible(e.XID)) {
		return nil
	}
	if err := r.flushPage(); err != nil {
		return err
	}
	r.publisher.sender.Flush()
	decision, before, err := r.catalog.Decide(r.publisher.ctx, e.XID, other, inWAL)
	if err != nil {
		return err
	}
	switch decision {
	case tableset.Restart:
		return tableset.ErrChanged
	case tableset.AwaitTable:
		return r.awaitTable(other.OID)
	case tableset.ReportLost:
		r.journal.Skip(skipped.Skip{Reason: skipped.Table, Position: e.Position})
		r.report.Skips.Fault("the slot has events of a table that was replaced or has left: they are not published", "table_oid", other.OID,
			"remedy", "write these events again; stop the writers and run `outbox-relay wait` before you remove a table")
		r.report.Skips.Lapse("no more events of tables that have left")
	case tableset.Ignore, tableset.LeavePending:
	}
	// No backfill finds emitted events, so ask again where the table may join, or more may be lost.
	r.ignored[other] = nil
	if other.Emitted && (r.table.Several() || decision == tableset.ReportLost) {
		r.ignored[other] = before
	}
	return nil
}

// awaitTable blocks until the reading ends. The recorder ends it once the table can be used, or is gone.
func (r *reader) awaitTable(oid uint32) error {
	defer r.report.Board.Clear(problem.EventAwaitsTable, "")
	return wait.Until(r.publisher.ctx, time.Second, func() (bool, error) {
		r.report.Board.Raise(problem.EventAwaitsTable, "", "table_oid", oid)
		return false, nil
	})
}
