package housekeeping

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
)

// The slot delivers nothing of two kinds of partitions. One that is unlogged writes no WAL: the relay stops, and publishes its
// pending rows once it is logged. A table that becomes a partition brings its rows along without an insert: the relay can't
// know whether pending ones were published elsewhere, so it reports them, and leaves the choice to the operator.

// attached keeps the partitions that were attached while the session runs, or shortly before it, and that
// were not searched yet. The zero value has not listed the partitions yet.
type attached struct {
	known map[uint32]bool // by OID; nil: the partitions were not listed yet
	fresh []partition     // to be searched, the oldest first
}

// partition is a partition that is to be searched. A pending row that seen shows was either inserted
// through the outbox, so that the slot delivers it before walEnd, or was in the table before it was attached.
// So a row that is still pending after everything up to walEnd is recorded came through no slot.
type partition struct {
	table  outbox.Partition // as the catalog had it when it was found
	seen   outbox.Snapshot  // the snapshot in which it was found
	walEnd pglogrepl.LSN    // where WAL ended then: after every commit that seen shows
}

// queueSearch adds a partition to those that are to be searched, with a new snapshot.
func (a *attached) queueSearch(ctx context.Context, db *endpoints.Database, p outbox.Partition) error {
	state, err := db.Table.Now(ctx, db.SQL)
	if err != nil {
		return err
	}
	a.fresh = append(a.fresh, partition{table: p, seen: state.Snapshot, walEnd: state.WALEnd})
	return nil
}

// attachedRows bounds how many pending rows of a new partition are counted: the warning needs a number and
// an example, not every row.
const attachedRows = 1000

// checkPartitions lists the partitions. One that is unlogged ends the session.
func (w *TableWatch) checkPartitions(ctx context.Context, db *endpoints.Database) error {
	var partitions []outbox.Partition
	for i, table := range db.Tables.Usable().All() {
		if !table.Layout.Partitioned {
			continue
		}
		of, err := table.Partitions(ctx, db.SQL)
		switch {
		case db.FailsAlone(err):
			continue
		case err != nil:
			return err
		case slices.ContainsFunc(of, func(p outbox.Partition) bool { return p.Unlogged }):
			return handleUnlogged(ctx, db, table, i == 0)
		}
		partitions = append(partitions, of...)
	}
	return w.searchAttached(ctx, db, partitions)
}

// handleUnlogged records that the slot misses rows of the table, and ends the session. The next one refuses the
// first table, and continues without another.
func handleUnlogged(ctx context.Context, db *endpoints.Database, table outbox.Table, isFirst bool) error {
	if !isFirst {
		return cmp.Or(db.Tables.Postpone(ctx, table, outbox.ErrUnlogged), tableset.ErrChanged)
	}
	if err := db.Store.NoteMissed(ctx); err != nil {
		return err
	}
	return cmp.Or(table.CheckPublication(ctx, db.SQL), errclass.ErrMissed) // it can be logged again by now
}

// searchAttached searches a new partition for rows that the slot has not delivered, once everything that the slot had for
// it is recorded. With OUTBOX_AFTER_PUBLISH=keep a published row isn't marked, so there is nothing to search for.
// With OUTBOX_FOLLOW=rows, the sweep publishes such rows, and a scheduled row would be mistaken for one.
func (w *TableWatch) searchAttached(ctx context.Context, db *endpoints.Database, partitions []outbox.Partition) error {
	a := &w.attached
	if db.Table.Mode == outbox.Keep || db.Table.Columns.FollowsRows {
		return nil
	}
	// The first listing can't tell which partitions are new, so it takes those that the catalog shows as
	// recent.
	first := a.known == nil
	if first {
		a.known = map[uint32]bool{}
	}
	for _, p := range partitions {
		if first && p.Recent || !first && !a.known[p.OID] {
			if err := a.queueSearch(ctx, db, p); err != nil {
				return err
			}
		}
		a.known[p.OID] = true
	}
	for len(a.fresh) > 0 && w.recorder.Recorded() >= a.fresh[0].walEnd {
		p := a.fresh[0]
		ids, tryAgain, err := p.table.Root.PendingSeen(ctx, db.SQL, p.table, p.seen, attachedRows)
		if tryAgain || db.FailsAlone(err) { // the next check tries again, after the others
			if err := a.queueSearch(ctx, db, p.table); err != nil {
				return err
			}
			a.fresh = a.fresh[1:]
			return nil
		}
		if err != nil {
			return err
		}
		a.fresh = a.fresh[1:]
		if len(ids) > 0 {
			w.recorder.Skip(skipped.Skip{Reason: skipped.Partition, Position: event.Position{Commit: p.walEnd, Ordinal: uint64(p.table.OID)}, ID: ids[0]})
			w.report.Skips.Again("attached partition has pending rows: they are not published",
				"partition", p.table.Name, "rows", len(ids), "first_id", ids[0], "remedy", "to publish them, park and retry them, or replay them; to leave them, mark them as published")
			w.report.Skips.Lapse("no more partitions attached with pending rows")
		}
	}
	return nil
}
