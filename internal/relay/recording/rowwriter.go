package recording

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/internal/relay/telemetry"
)

// rowWriter writes the outcome of each event (stored or parked) to its row, together with the checkpoint.
//
// If the application has locked a row, or Postgres refuses to change it, the outcome is saved in outbox_relay_leftovers and
// written later. So no single row ever stops the checkpoint. Only the recorder's goroutine uses a rowWriter.
type rowWriter struct {
	// db is the recorder's connection.
	db     *endpoints.Database
	report telemetry.Reporter
	// refusals is the state that makes batches smaller after Postgres has refused to change a row.
	refusals refusals
	// leftovers is the progress of retrying the row updates that wait in outbox_relay_leftovers.
	leftovers leftovers
	// faulty is the set of tables that were unusable at startup. This session doesn't write to them.
	faulty checkpoint.Tables
	// unavailable lists the tables that were found locked or missing. The value says when to try the table again. The empty
	// name stands for all tables.
	unavailable map[string]time.Time
	// lockConflicts counts the writes of outcomes that have failed to get a lock, since the last one that reached its rows.
	lockConflicts int
	// retryAsked is true if the row updates that Postgres has refused should be retried at the next opportunity. They are kept
	// in outbox_relay_leftovers. Other goroutines set this field.
	retryAsked atomic.Bool
}

// unavailablePause is how long a table is skipped after it was found locked or missing, so that it doesn't delay the other tables.
const unavailablePause = 3 * time.Second

func newRowWriter(db *endpoints.Database, report telemetry.Reporter) *rowWriter {
	w := &rowWriter{db: db, report: report, faulty: checkpoint.Tables{}, unavailable: map[string]time.Time{},
		leftovers: leftovers{waiting: 1}} // not 0, so that the session looks for rows that an earlier one couldn't mark
	for _, m := range db.Tables.Members {
		if m.Fault != nil {
			w.faulty[m.Table.String()] = true
		}
	}
	return w
}

// untouchedTables returns the tables that must not be written now, because they are faulty or were recently unavailable.
func (w *rowWriter) untouchedTables() checkpoint.Tables {
	tables := maps.Clone(w.faulty)
	for name, due := range w.unavailable {
		if time.Now().Before(due) {
			tables[name] = true
		}
	}
	return tables
}

// maxLockConflicts is how many writes in a row may fail to get a lock before their outcomes become leftovers. A trigger can need a
// row for which the application's transactions queue. Each lock timeout gives up our place in that queue, so we may never get it.
const maxLockConflicts = 3

// noteUnavailable reports whether err says that a table's rows can't be written for now. If so, it suspends writes to that table
// for unavailablePause. That happens at once for one of several tables, and otherwise after repeated lock conflicts.
func (w *rowWriter) noteUnavailable(err error) bool {
	table, _ := errclass.RefusingTable(err)
	switch {
	case isCheckpointLocked(err):
		return false
	case table != "" && errclass.Of(err).Is(errclass.TableUnavailable):
	case postgres.IsLockConflict(err):
		w.lockConflicts++
		if w.lockConflicts < maxLockConflicts {
			return false
		}
	default:
		return false
	}
	w.suspendWrites(table, err)
	return true
}

func (w *rowWriter) suspendWrites(table string, cause error) {
	w.unavailable[table] = time.Now().Add(unavailablePause)
	w.report.Board.Raise(problem.TableUnavailable, table, "table", cmp.Or(table, w.db.Table.String()), "error", errclass.Summarize(cause))
}

// suspendOtherLocked is called after a failed write to one of several tables. If a lock was the cause, it suspends writes to the other
// locked tables of these ids. Otherwise a migration of many tables would cost one lock_timeout for each.
func (w *rowWriter) suspendOtherLocked(ctx context.Context, ids []string, failure error) {
	if !w.db.Table.Several() || !postgres.IsLockConflict(failure) {
		return
	}
	untouched := w.untouchedTables()
	var others []outbox.Table
	for _, part := range w.db.Table.Parts(ids) {
		if !untouched[part.Table.String()] {
			others = append(others, part.Table)
		}
	}
	locked := rowread.ListWriteLocked(ctx, w.db.SQL, others)
	for _, table := range others {
		if slices.Contains(locked, table.Layout.OID) {
			w.suspendWrites(table.String(), failure)
		}
	}
}

func listIDs(items []tracker.Item) []string {
	ids := make([]string, len(items))
	for i, item := range items {
		ids[i] = string(item.ID)
	}
	return ids
}

// isCheckpointLocked reports whether a statement has waited for the checkpoint's row, which leftovers would need, too. Postgres
// names the row's table only in the error's context. Source: XactLockTableWaitErrorCb in src/backend/storage/lmgr/lmgr.c.
func isCheckpointLocked(err error) bool {
	var pgErr *pgconn.PgError
	return postgres.IsLockConflict(err) && errors.As(err, &pgErr) && strings.Contains(pgErr.Where, postgres.CheckpointsTable)
}

// isFailing reports whether writes to this table are failing, and row updates are waiting to be retried. It is meaningful only
// if the relay has several tables.
func (w *rowWriter) isFailing(table outbox.Table) bool {
	_, unavailable := w.unavailable[table.String()]
	return w.leftovers.waiting > 0 && (unavailable || w.refusals.tables[table.String()] != nil)
}

// recordOutcomes advances the checkpoint, and writes each event's outcome to its row. If it returns false without an error,
// Postgres has refused to change one of the rows, and nothing was written. The caller should then try a smaller batch.
func (w *rowWriter) recordOutcomes(ctx context.Context, a checkpoint.Advance, items []tracker.Item) (written bool, err error) {
	held := w.refusals.heldTables(time.Now())
	maps.Copy(held, w.untouchedTables())
	for {
		recorded, err := w.db.Store.Advance(ctx, a, checkpoint.Outcomes{Items: items, AsLeftovers: held})
		table, refused := errclass.RefusingTable(err)
		switch {
		case err == nil:
			w.noteWritten(items, held)
			w.reportRecorded(recorded, len(items))
			if slices.ContainsFunc(items, func(item tracker.Item) bool { return item.Outcome == tracker.Parked }) {
				w.report.Board.AskForSurvey()
			}
			if n := recorded.Answered(); n > 0 && a.Batch.Source != record.Replay {
				w.report.Log.Info("rows deleted or no longer pending: no outcome written", "rows", n)
			}
			return true, nil
		case !held[table] && w.noteUnavailable(err):
			held[table] = true
			w.suspendOtherLocked(ctx, listIDs(items), err)
			maps.Copy(held, w.untouchedTables())
			continue
		case !refused || held[table]:
			return false, err
		}
		w.report.RowsRefused(err)
		if !w.refusals.noteRefused(table, len(items), time.Now()) {
			return false, nil
		}
		held[table] = true
	}
}

// noteWritten is called after a successful write. It clears the record of earlier refused updates for the tables that were
// written, and lets batches grow again.
func (w *rowWriter) noteWritten(items []tracker.Item, held checkpoint.Tables) {
	if len(items) == 0 || held[""] {
		return
	}
	w.lockConflicts = 0
	took := []string{""}
	if len(w.refusals.tables) > 0 {
		for _, part := range w.db.Table.Parts(listIDs(items)) {
			if name := part.Table.String(); !held[name] {
				took = append(took, name)
			}
		}
	}
	w.refusals.noteWritten(took...)
}

// reportRecorded updates the metrics after a checkpoint write, and reports the rows that could not be updated.
func (w *rowWriter) reportRecorded(recorded checkpoint.Recorded, events int) {
	w.report.Metrics.CountRecorded(events)
	if recorded.Unchanged > 0 {
		w.report.RowsRefused(errclass.ErrUnchanged)
	}
	if n := recorded.Locked() + recorded.Misplaced + recorded.Unchanged + recorded.Untouched; n > 0 {
		w.leftovers.add(n)
		w.report.Metrics.Leftovers.Add(float64(n))
	}
	if n := recorded.Locked(); n > 0 {
		w.report.Log.Info("rows locked by the application: outcomes are written later", "rows", n)
	}
	if n := recorded.Misplaced; n > 0 {
		w.report.Log.Info("rows not in the partition that their id implies: searching all partitions", "rows", n)
	}
	if recorded.Kept > 0 {
		w.report.Log.Warn("parked events whose rows are gone are kept in full in outbox_relay_leftovers", "events", recorded.Kept)
	}
}
