package startup

import (
	"context"
	"slices"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
)

// This file decides which rows a session publishes from the table before it streams.

// backlogFacts are those by which decideBacklog decides.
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

// planBacklog gathers the facts for decideBacklog, and returns its decision.
func planBacklog(ctx context.Context, e *endpoints.Conns, a acquisition, created createdSlot) (_ backlogPlan, err error) {
	db := e.DB
	facts := backlogFacts{
		storedPhase:     a.slot.latest.claimed.Phase,
		phase:           a.checkpoint.Phase,
		hasMissed:       a.plan.Missed != "",
		hasSnapshot:     created.backlog != nil,
		isSnapshotStale: !recovery.StoppedCleanly(a.plan.Checkpoint) || a.slot.latest.plan.Confirmed > created.beginsAt,
		needsMore:       db.Tables.NeedsBackfill(),
		due:             db.Tables.ListBacklogsDue(),
		unfinished:      db.Tables.UnfinishedBackfill(),
	}
	if facts.phase == record.Backfilling && !db.Tables.Change().IDs {
		if _, facts.isListed, err = db.Store.BacklogLeft(ctx); err != nil {
			return backlogPlan{}, err
		}
	}
	return decideBacklog(facts), nil
}

// firstRows is the result of beginBackfill. At most one of its fields is set.
type firstRows struct {
	// rows are those that the session must list.
	rows *outbox.Backlog
	// after is the commit LSN of the slot's last event that must be published before any row is listed.
	after pglogrepl.LSN
}

// beginBackfill carries out the plan.
//
// A new slot comes with a snapshot that separates the backlog from the slot's events. Without that, the table is read now, and a
// lookahead finds out which of the pending rows the slot delivers by itself.
func beginBackfill(ctx context.Context, e *endpoints.Conns, a acquisition, created createdSlot, plan backlogPlan) (first firstRows, err error) {
	if plan.source != slotSnapshot {
		created.backlog.Close()
	}
	switch plan.source {
	case noBacklog, storedList:
		return first, nil
	case slotSnapshot:
		first.rows = created.backlog
	case newSnapshot:
		first, err = findMissedRows(ctx, e, a, plan.only)
	}
	if err == nil {
		// An older list lacks the rows that were skipped since. It must go before the session accepts the publication.
		err = e.DB.Store.BeginBacklog(ctx)
	}
	if err != nil {
		first.rows.Close()
		return firstRows{}, err
	}
	return first, nil
}

// findMissedRows opens the backlog in a new snapshot, unless the slot has older events. only is as in backlogPlan.
func findMissedRows(ctx context.Context, e *endpoints.Conns, a acquisition, only []uint32) (first firstRows, err error) {
	if first.rows, err = openBacklog(ctx, e); err != nil {
		return first, err
	}
	if only != nil {
		first.rows.LimitTo(only)
	}
	transactions, err := leaveToSlot(ctx, e, a, first.rows)
	past := a.slot.past
	wasPostponed := past.backfillAfter != 0 && past.backfillAfter <= a.checkpoint.Position.Commit
	past.backfillAfter = 0
	// The rows of a newly added table, and the rest of a transaction that Postgres can't send, precede the slot's events.
	areRowsOlder := only != nil || past.SlotFailures.CountPermanent() > 0
	// A backfill is postponed only once, or it might never run.
	if err != nil || areRowsOlder || wasPostponed {
		return first, err
	}
	past.backfillAfter, err = findOlderEvents(ctx, first.rows, transactions)
	if err != nil || past.backfillAfter == 0 {
		return first, err
	}
	first.rows.Close()
	e.Report.Log.Info("postponing the backfill: the slot has older events to publish first", "lsn", past.backfillAfter.String())
	return firstRows{after: past.backfillAfter}, nil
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

// leaveToSlot takes the snapshot of a backlog, and excludes the rows that the slot or an unfinished batch delivers. It returns the
// slot's transactions that have events.
func leaveToSlot(ctx context.Context, e *endpoints.Conns, a acquisition, backlog *outbox.Backlog) ([]slotTransaction, error) {
	// The snapshot comes first and the end of WAL second, so the lookahead covers everything that
	// the snapshot sees.
	if _, err := backlog.Snapshot(ctx); err != nil { // taken now: the end of WAL is past all that it sees
		return nil, err
	}
	now, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return nil, err
	}
	leaveToBatch(backlog, a.batch, e.DB.Table.Mode)
	rows := &slotRows{after: a.checkpoint.Position, known: backlog.Known, retried: backlog.Retried}
	if err := a.slot.readAhead(ctx, a.checkpoint, &lookahead{end: now.WALEnd, visit: rows.addRow}); err != nil {
		return nil, err
	}
	e.Report.Log.Info("checked which rows the slot will deliver", "rows", len(rows.known)+len(rows.retried), "lsn", now.WALEnd.String())
	return rows.transactions, nil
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
