package pipeline

import (
	"time"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/decoder"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
)

// ignoredTables caches which tables' events the reader ignores. A nil value means to ignore the table for the whole session. A
// snapshot means to ignore only the transactions that are visible in it, and to decide again for newer ones.
type ignoredTables map[decoder.OtherTable]*outbox.Snapshot

// handleUnknownTable decides what to do with an event from a table that the decoder doesn't know. No later event is sent
// meanwhile, so commit order is kept if the table turns out to be one of the relay's outboxes.
func (r *reader) handleUnknownTable(other decoder.OtherTable) error {
	e := &r.decoder.Event
	inWAL := tableset.Name(r.decoder.NameInWAL(other.OID))
	if !r.table.Several() && !other.Emitted && inWAL != (tableset.Name{Schema: r.table.Schema, Table: r.table.Name}) {
		return nil
	}
	if err := r.publishFirstWork(); err != nil || r.first.due || e.Position.Commit < r.done.Commit {
		// Either an error occurred, or an earlier session has already handled this event and nothing is left to do.
		return err
	}
	if seen, ok := r.ignored[other]; ok && (seen == nil || seen.Visible(e.XID)) {
		return nil
	}
	if err := r.flushQueue(); err != nil {
		return err
	}
	r.beginPassingOn()
	defer r.endPassingOn()
	if err := r.prepareLookup(); err != nil {
		return err
	}
	decision, before, err := r.catalog.Decide(r.publisher.ctx, e.Position.Commit, other, inWAL)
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
	// By default, ignore the table for the rest of the session. That is safe for inserts, since a backfill can still publish their rows.
	//
	// Events from the SQL function outbox_emit have no rows, so ignored ones are lost. The decision about them is therefore
	// temporary in two cases: if the relay has several tables and could still add this one, or if further losses must be
	// reported.
	r.ignored[other] = nil
	if other.Emitted && (r.table.Several() || decision == tableset.ReportLost) {
		r.ignored[other] = before
	}
	return nil
}

// prepareLookup must come before each call of the catalog. It waits until queries see the transaction that is being decoded, and
// sends buffered messages, so that they don't wait for the query.
func (r *reader) prepareLookup() error {
	if err := r.queue.flushAdmitted(); err != nil {
		return err
	}
	r.publisher.sender.Flush()
	e := &r.decoder.Event
	return r.publisher.gate.Await(r.publisher.ctx, e.XID, e.Position.Commit)
}

// awaitTable blocks publishing because the next event's table is unusable, and reports that problem. It returns only when the
// session ends. Another goroutine restarts the session once the table is repaired or dropped.
func (r *reader) awaitTable(oid uint32) error {
	defer r.report.Board.Clear(problem.EventAwaitsTable, "")
	return wait.Until(r.publisher.ctx, time.Second, func() (bool, error) {
		r.report.Board.Raise(problem.EventAwaitsTable, "", "table_oid", oid)
		return false, nil
	})
}
