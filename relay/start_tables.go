package relay

import (
	"context"
	"errors"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/tableset"
	"outbox-relay/outbox/event"
)

// loadTable reads the tables from the catalog. It refuses a first table or a publication from which events can't come.
func (e *ends) loadTable(ctx context.Context) error {
	db := e.db
	tables, err := tableset.Load(ctx, db.sql, e.config.Table)
	if err != nil {
		return err
	}
	db.tables, db.table = tables, tables.Table
	db.store = checkpoint.NewStore(db.sql, db.table)
	return inTurn(ctx, e.checkMissingTables, db.loadPredecessors)
}

// checkMissingTables reports tables of OUTBOX_TABLE that the session doesn't have. One that is named in full and
// doesn't exist is a mistake in the configuration only at the first start with several tables.
func (e *ends) checkMissingTables(ctx context.Context) error {
	configured, unpublished, err := e.config.Table.Join(ctx, e.db.sql)
	if absent := (*fault.Error)(nil); errors.As(err, &absent) && e.db.tables.Recorded() != nil {
		e.report.log.Warn("a table of OUTBOX_TABLE is missing: the others continue", "error", absent.What, "remedy", "take it out of OUTBOX_TABLE, or "+absent.Remedy)
		return nil
	}
	if !e.db.tables.Interim {
		unpublished = append(unpublished, e.db.table.Lacks(configured)...)
	}
	for _, table := range unpublished {
		e.report.log.Warn("table matches OUTBOX_TABLE and isn't published: its events stay pending", "table", table, "publication", e.db.table.Publication, "remedy", "outbox-relay migrate")
	}
	return err
}

// beginTables records the session's tables, and reports why it backfills. fingerprint is the publication's: a table
// that joined after loadTable would be part of it and not of the session, so that ends the start.
func (o *opening) beginTables(ctx context.Context, fingerprint string) error {
	e, tables := o.ends, o.ends.db.tables
	was := tables.Recorded()
	nothingMissed := tables.KeptMemberships(fingerprint) && o.from.confirmed <= o.from.checkpoint.Confirmed
	if err := tables.CheckCatalog(ctx); err != nil {
		return err
	}
	if err := tables.Begin(ctx, e.db.store.Epoch); err != nil {
		return err
	}
	e.report.tableChanges(was, tables.Roster)
	o.past.carrySecrets(tables)
	if o.plan.Missed != "" && !nothingMissed {
		e.report.log.Warn("recovering missed events from the table", "reason", o.plan.Missed)
		e.report.metrics.stream.healed.Inc()
	}
	if e.config.Backfill || !tables.NeedsBackfill() {
		return nil
	}
	e.report.log.Warn("tables have joined or can be used again: their earlier pending rows are not published", "remedy", "park and retry them, or replay them")
	return tables.NoteListed(ctx, nil)
}

// carrySecrets gives tables whose secret is gone or hidden the one that the last session had.
func (p *past) carrySecrets(tables *tableset.Set) {
	secrets := map[uint32]event.Proof{}
	for _, m := range tables.Members {
		layout := &m.Table.Layout
		if last := p.tableSecrets[layout.OID]; layout.Proof.Secret == nil && last.Secret != nil {
			layout.Proof, m.SecretHidden = last, false
		}
		secrets[layout.OID] = layout.Proof
	}
	p.tableSecrets = secrets
}

// tableChanges logs how a roster differs from its predecessor.
func (r reports) tableChanges(was, now tableset.Roster) {
	if was == nil {
		return
	}
	for _, oid := range now.OIDs() {
		old, known := was[oid]
		switch e := now[oid]; {
		case e.Left:
		case !known, old.Left:
			r.log.Info("table joined", "table", e.Name.String())
		case e.LeavesAt != 0 && old.LeavesAt == 0:
			r.log.Warn("table was dropped, unpublished or renamed out of OUTBOX_TABLE: only its events in the slot are still published", "table", old.Name.String())
		case e.Name != old.Name:
			r.log.Info("table renamed: its next events have the new name", "table", e.Name.String(), "old_name", old.Name.String())
		}
	}
}
