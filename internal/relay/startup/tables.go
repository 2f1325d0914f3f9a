package startup

import (
	"context"
	"slices"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/telemetry"
)

// beginTables records in the checkpoint which outbox tables this session publishes. It logs changes to that set, and warns if
// missed events must be recovered from the tables.
//
// It fails if the set has changed since this session loaded it. Otherwise the checkpoint could describe a publication with a
// table that the session doesn't know.
func beginTables(ctx context.Context, e *endpoints.Conns, past *Past, held hold) error {
	tables := e.DB.Tables
	was := tables.Recorded()
	if err := tables.CheckCatalog(ctx); err != nil {
		return err
	}
	if err := tables.Begin(ctx, e.DB.Store.Epoch); err != nil {
		return err
	}
	reportTableChanges(e.Report, was, tables.Roster)
	for _, name := range listTakenOut(was, tables.Roster, e.DB.Table) {
		e.Report.Log.Warn("table was taken out of OUTBOX_TABLE: its pending rows are not published", "table", name.String(),
			"remedy", "to publish them, put it back, and with OUTBOX_BACKFILL=false replay them; `outbox-relay status` counts them")
		e.Report.Board.AskForSurvey()
	}
	past.carrySecrets(tables)
	if held.plan.Missed != "" {
		e.Report.Log.Warn("recovering missed events from the table", "reason", held.plan.Missed)
		e.Report.Metrics.Stream.Healed.Inc()
	}
	if e.Config.Backfill {
		return nil
	}
	err := provenance.NoteLeftOut(ctx, e.DB.SQL, e.DB.Table, held.claimed.Phase == record.Creating || tables.NeedsBackfill())
	if err != nil || !tables.NeedsBackfill() {
		return err
	}
	if err := reportUnlistedRows(ctx, e); err != nil {
		return err
	}
	return tables.NoteListed(ctx, nil)
}

// reportUnlistedRows warns of the pending rows for which OUTBOX_BACKFILL=false makes no backfill. That is what the setting is
// for, if their table is new. If the table was the relay's before, they are missed events, so a gap is recorded.
func reportUnlistedRows(ctx context.Context, e *endpoints.Conns) error {
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	due := e.DB.Tables.ListBacklogsDue()
	for _, t := range e.DB.Tables.Usable().All() {
		if !slices.Contains(due, t.Layout.OID) || t.Columns.FollowsRows {
			continue
		}
		// A table that can't be read right now may have some.
		if hasPending, err := t.HasPending(ctx, e.DB.SQL); err == nil && !hasPending {
			continue
		}
		e.Report.Log.Warn("table has joined or can be used again: with OUTBOX_BACKFILL=false, its earlier pending rows are not published",
			"table", t.String(), "remedy", "if they need events, run "+fault.Replay)
		if err := facts.NoteReturn(ctx, t); err != nil {
			return err
		}
		e.Report.Board.AskForSurvey()
	}
	return nil
}

// recordFacts records when the relay took over each table, for the verify command.
//
// Other startup steps can mark old rows as published, such as rows that a poller has left pending. recordFacts must run after
// those steps, so that verify dates those updates before the takeover.
func recordFacts(ctx context.Context, e *endpoints.Conns) error {
	db := e.DB
	if db.Tables.Interim {
		return nil
	}
	facts, err := provenance.Read(ctx, db.SQL, db.Table)
	if err != nil {
		return err
	}
	start := provenance.Start{Now: facts.Now, Usable: db.Tables.Usable().All(), LeftOut: e.Config.LeavesOldRows && !db.Table.Columns.FollowsRows}
	start.Now.Sequence = e.Stream.Last
	start.Roster = db.Tables.Roster.OIDs()
	for _, m := range db.Tables.Members {
		start.Members = append(start.Members, m.Table)
	}
	if known := facts.Find(db.Table); known != nil && known.LeftOut && !known.Backfills && !start.LeftOut && !db.Table.Columns.FollowsRows {
		warnOfOldRows(e)
	}
	if err := facts.NoteStart(ctx, start); err != nil {
		return err
	}
	if err := facts.NoteAdopted(ctx, provenance.Adopted{}); err != nil {
		return err
	}
	if start.LeftOut {
		if err := facts.MeasureLeftOutRows(ctx, start.Usable); err != nil {
			return err
		}
	}
	return facts.StoreOutOfLine(ctx)
}

// reportTableChanges logs the tables that have joined, left or been renamed since the last session.
func reportTableChanges(r telemetry.Reporter, was, now tableset.Roster) {
	if was == nil {
		return
	}
	for _, oid := range now.OIDs() {
		old, known := was[oid]
		switch e := now[oid]; {
		case e.Left:
		case !known, old.Left:
			r.Log.Info("table joined", "table", e.Name.String())
		case e.LeavesAt != 0 && old.LeavesAt == 0:
			r.Log.Warn("table was dropped, unpublished or renamed out of OUTBOX_TABLE: only its events in the slot are still published", "table", old.Name.String())
		case e.Name != old.Name:
			r.Log.Info("table renamed: its next events have the new name", "table", e.Name.String(), "old_name", old.Name.String())
		}
	}
}

// listTakenOut returns the additional tables that OUTBOX_TABLE no longer names. A table that was dropped, unpublished or renamed
// is not among them: it stays in the roster until its events are published.
func listTakenOut(was, now tableset.Roster, first outbox.Table) (names []tableset.Name) {
	for _, oid := range was.OIDs() {
		old := was[oid]
		_, stays := now[oid]
		isFirst := oid == first.Layout.OID || old.Name.String() == first.String()
		if !stays && !isFirst && !old.Left && old.LeavesAt == 0 {
			names = append(names, old.Name)
		}
	}
	return names
}
