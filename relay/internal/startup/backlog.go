package startup

import (
	"context"
	"slices"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/transit"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/endpoints"
)

// This file decides which rows a session publishes from the table before it streams.

// backlogFacts are those by which planBacklog decides.
type backlogFacts struct {
	// storedPhase is the checkpoint's phase before this session, and phase the one in which the session begins.
	storedPhase, phase record.Phase
	// hasMissed is true if the slot may have skipped rows of any table.
	hasMissed bool
	// hasSnapshot is true if this start has created the slot, and still has its snapshot.
	hasSnapshot bool
	// isSnapshotStale is true if another relay has begun to publish since then, or the slot has moved.
	isSnapshotStale bool
	// isListed is true if outbox_relay_backlog has the complete list of an unfinished backfill, by today's ids.
	isListed bool
	// needsMore is true if a table that can be read has rows that are in no such list, because it has joined or was unusable.
	needsMore bool
	// due has the OIDs of all tables with such rows.
	due []uint32
	// unfinished has the OIDs of the tables to which the last backfill was limited. It is nil if that had all, or isn't known.
	unfinished []uint32
}

// backlogSource says how a session finds the rows of its backfill.
type backlogSource int

const (
	noBacklog backlogSource = iota
	// storedList continues the list of an earlier session.
	storedList
	// slotSnapshot lists the rows that the new slot's snapshot sees.
	slotSnapshot
	// newSnapshot lists the rows that are pending now, except those that the slot delivers.
	newSnapshot
)

// backlogPlan is the decision about a session's backfill.
type backlogPlan struct {
	source backlogSource
	// only has the OIDs of the tables to which the backfill is limited. It is nil for all tables.
	only []uint32
}

func decideBacklog(f backlogFacts) backlogPlan {
	switch {
	case f.phase != record.Backfilling:
		return backlogPlan{source: noBacklog}
	case f.hasMissed:
		return backlogPlan{source: newSnapshot}
	case f.hasSnapshot && !f.isSnapshotStale:
		return backlogPlan{source: slotSnapshot}
	case f.storedPhase == record.Streaming:
		return backlogPlan{source: newSnapshot, only: f.due}
	}
	plan := backlogPlan{source: newSnapshot}
	if f.isListed && !f.needsMore {
		plan.source = storedList
	}
	if f.storedPhase == record.Backfilling && f.unfinished != nil {
		plan.only = slices.Compact(slices.Sorted(slices.Values(slices.Concat(f.unfinished, f.due))))
	}
	return plan
}

// planBacklog decides about the backfill, and refuses one that would publish the rows of former settings.
func (o *opening) planBacklog(ctx context.Context) (err error) {
	db := o.conns.DB
	facts := backlogFacts{
		storedPhase:     o.slot.latest.claimed.Phase,
		phase:           o.from.Checkpoint.Phase,
		hasMissed:       o.plan.Missed != "",
		hasSnapshot:     o.from.Backlog != nil,
		isSnapshotStale: !transit.StoppedCleanly(o.plan.Checkpoint) || o.slot.latest.confirmed > o.prepared.created.beginsAt,
		needsMore:       db.Tables.NeedsBackfill(),
		due:             db.Tables.ListBacklogsDue(),
		unfinished:      db.Tables.UnfinishedBackfill(),
	}
	if facts.phase == record.Backfilling && !db.Tables.Change().IDs {
		if _, facts.isListed, err = db.Store.BacklogLeft(ctx); err != nil {
			return err
		}
	}
	o.backlog = decideBacklog(facts)
	// With a new slot, checkFormerRowsEarly has made this check.
	if o.backlog.source != newSnapshot || o.prepared.created.beginsAt != 0 {
		return nil
	}
	return o.waive(checkBackfill(ctx, o.conns, o.backlog.only))
}

// reopenBacklog carries out the plan. A new slot comes with a snapshot that separates the backlog from the slot's events. Without
// that, the table is read now, and a lookahead finds out which of the pending rows the slot delivers by itself.
func (o *opening) reopenBacklog(ctx context.Context) (err error) {
	from := &o.from
	if o.backlog.source != slotSnapshot {
		from.Backlog.Close()
		from.Backlog = nil
	}
	if o.backlog.source == newSnapshot {
		if from.Backlog, err = openBacklog(ctx, o.conns); err != nil {
			return err
		}
		if o.backlog.only != nil {
			from.Backlog.LimitTo(o.backlog.only)
		}
		err = o.leaveToSlot(ctx, from.Backlog)
	}
	if err != nil || from.Backlog == nil {
		return err
	}
	// An older list lacks the rows that were skipped since. It must go before the session accepts the publication.
	return o.conns.DB.Store.BeginBacklog(ctx)
}

// openBacklog opens a connection that will read the backlog. It needs its own, since it holds a snapshot
// while the recorder's connection has to see new rows. With row_security off, a policy that would hide
// rows is an error.
func openBacklog(ctx context.Context, e *endpoints.Conns) (*outbox.Backlog, error) {
	conn, err := e.ConnectAgain(ctx, "outbox-relay backfill", map[string]string{"row_security": "off"})
	if err != nil {
		return nil, err
	}
	backlog, err := e.DB.Tables.Usable().OpenBacklog(ctx, conn)
	if err != nil {
		endpoints.CloseSQL(conn)
	}
	return backlog, err
}

// leaveToSlot takes the snapshot of a backlog, and excludes the rows that the slot or an unfinished batch delivers.
func (o *opening) leaveToSlot(ctx context.Context, backlog *outbox.Backlog) error {
	e, from := o.conns, &o.from
	// The snapshot comes first and the end of WAL second, so the lookahead covers everything that
	// the snapshot sees.
	if _, err := backlog.Snapshot(ctx); err != nil { // taken now: the end of WAL is past all that it sees
		return err
	}
	now, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return err
	}
	leaveToBatch(backlog, from.Batch, e.DB.Table.Mode)
	rows := &slotRows{after: from.Checkpoint.Position, known: backlog.Known, retried: backlog.Retried}
	if err := o.slot.readAhead(ctx, o.from.Checkpoint, &lookahead{end: now.WALEnd, visit: rows.addRow}); err != nil {
		return err
	}
	e.Report.Log.Info("checked which rows the slot will deliver", "rows", len(rows.known)+len(rows.retried), "lsn", now.WALEnd.String())
	return nil
}

// leaveToBatch excludes from the backlog the rows of a batch that was announced and is still to be
// finished. With OUTBOX_AFTER_PUBLISH=keep published rows aren't marked, so the backlog continues after
// the last id of that batch.
func leaveToBatch(backlog *outbox.Backlog, b record.TableBatch, mode outbox.Mode) {
	if b.Source != record.Replay {
		for _, id := range b.Left() {
			backlog.Known[id] = true
		}
	}
	if mode == outbox.Keep && b.Source == record.Backfill {
		backlog.After = b.IDs[len(b.IDs)-1]
	}
}
