package housekeeping

import (
	"cmp"
	"context"
	"slices"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/errclass"
)

// retention is the state of the removal of old published rows.
type retention struct {
	// tables has an entry for each outbox table.
	tables []*retainedTable
	// removed is the number of rows that were removed since lastLogged.
	removed int
	// lastLogged is when the number of removed rows was last logged.
	lastLogged time.Time
	// hasMissedLock is set when Postgres sends the notice that the current attempt to drop partitions didn't get a lock.
	hasMissedLock bool
}

// retainedTable is the state of retention for one table.
type retainedTable struct {
	table outbox.Table
	// dueAt is the earliest time for the table's next step.
	dueAt time.Time
	pass  pass
	// wasInUse is true if the last attempt to drop the table's partitions didn't get a lock.
	wasInUse bool
}

// pass is the progress of one scan of a table, in the order of its ids. The zero value starts at the first row.
type pass struct {
	// after is the last id that the pass has examined.
	after string
	// step is how many rows the next statement examines, or 0 before the first statement. It shrinks after an error, to isolate
	// the row that caused the error.
	step int
	// removed and kept count the examined rows.
	removed, kept int
	// hasRefusal is true if Postgres has refused to remove a row.
	hasRefusal bool
}

func newRetention(tables []outbox.Table) (r retention) {
	for _, table := range tables {
		r.tables = append(r.tables, &retainedTable{table: table})
	}
	return r
}

// findNextTable returns the table whose next step is due first.
func (r *retention) findNextTable() *retainedTable {
	return slices.MinFunc(r.tables, func(a, b *retainedTable) int { return a.dueAt.Compare(b.dueAt) })
}

// choosePause returns how long to wait after this pass before the table's next one.
//
// Unless ids are ULIDs, each pass reads the whole table. If most of the rows were kept, that work was largely wasted, so the
// pause may be longer. After a refusal it stays short, because the problem is shown only while it is raised again and again.
func (p pass) choosePause(age time.Duration) time.Duration {
	if p.kept > max(p.removed, fewKeptRows) && !p.hasRefusal {
		return passPause(age, maxIdlePause)
	}
	return passPause(age, maxPause)
}

// stepRetention does one step for the table that is due first, and returns the pause before the next call. Tables that are due
// take turns, so a large one doesn't hold up the others. An error ends the table's pass.
func (h *Housekeeper) stepRetention(ctx context.Context) (time.Duration, error) {
	t := h.retention.findNextTable()
	rest, isPassOver, err := h.stepTable(ctx, t)
	now := time.Now()
	t.dueAt = now
	switch {
	case err != nil:
		t.schedulePass(now.Add(passPause(h.config.Retention, maxPause)))
	case isPassOver:
		t.schedulePass(now.Add(t.pass.choosePause(h.config.Retention)))
	}
	return max(rest, h.retention.findNextTable().dueAt.Sub(now)), err
}

func (t *retainedTable) schedulePass(at time.Time) {
	t.pass = pass{}
	t.dueAt = at
}

// stepTable removes a batch of rows that are older than the retention. If the table is partitioned by time, it drops whole
// partitions instead. The result "rest" is how long retention must then pause for all tables, to limit its load on Postgres.
func (h *Housekeeper) stepTable(ctx context.Context, t *retainedTable) (rest time.Duration, isPassOver bool, err error) {
	// With OUTBOX_TABLE_LAYOUT=as-is, the partitions belong to the application, so the relay never drops them.
	if isFirstStep := t.pass.step == 0; isFirstStep && !t.table.Columns.AsIs {
		isByTime, err := t.table.TimePartitioned(ctx, h.conn)
		if err != nil {
			return 0, false, err
		}
		if isByTime {
			rest, err = h.dropPartitions(ctx, t)
			return rest, true, err
		}
	}
	began := time.Now()
	isPassOver, err = h.removeRows(ctx, t)
	if err != nil {
		return 0, false, err
	}
	return restShare * time.Since(began), isPassOver, nil
}

// dropPartitions drops the table's old partitions, and returns how long retention should pause.
//
// A drop locks the partition and then the table. The recorder, which marks rows as published, takes these locks in the opposite
// order, so the two conflict under load. After a conflict, dropPartitions therefore pauses the recorder for the next attempt.
// If a long transaction such as pg_dump's would block that attempt anyway, the attempt is skipped.
//
// An attempt reads all old partitions, so it can be slow. The returned pause grows with its duration.
func (h *Housekeeper) dropPartitions(ctx context.Context, t *retainedTable) (time.Duration, error) {
	if t.wasInUse {
		if isLocked, err := h.isLockedForLong(ctx, t.table); err != nil || isLocked {
			return 0, err
		}
		h.recorderIdle.Lock()
		defer h.recorderIdle.Unlock()
	}
	h.retention.hasMissedLock = false
	began := time.Now()
	dropped, err := t.table.DropPartitions(ctx, h.conn, h.config.Retention)
	t.wasInUse = h.retention.hasMissedLock
	if err != nil {
		return 0, err
	}
	h.report.Metrics.Housekeeping.Dropped.Add(float64(len(dropped)))
	if len(dropped) > 0 {
		h.report.Log.Info("dropped partitions of published rows", "partitions", dropped, "older_than", h.config.Retention)
	}
	return dropShare * time.Since(began), nil
}

// isLockedForLong reports whether a transaction holds a lock on the table now, and still holds one a second later.
func (h *Housekeeper) isLockedForLong(ctx context.Context, table outbox.Table) (bool, error) {
	before, err := table.UsedBy(ctx, h.conn)
	if err != nil || len(before) == 0 {
		return false, err
	}
	if err := wait.For(ctx, time.Second); err != nil {
		return false, err
	}
	now, err := table.UsedBy(ctx, h.conn)
	return slices.ContainsFunc(now, func(transaction string) bool { return slices.Contains(before, transaction) }), err
}

// removeRows removes the next batch of old published rows, in the order of their ids. Each pass begins at the
// first id again, since a row can be published, or retried, long after it was inserted.
//
// If Postgres refuses to remove a batch, the next batches shrink until a single row is refused. The pass then skips that row.
func (h *Housekeeper) removeRows(ctx context.Context, t *retainedTable) (isPassOver bool, err error) {
	p := &t.pass
	limit := cmp.Or(p.step, removeStep)
	batch, err := t.table.RemovePublished(ctx, h.conn, p.after, h.config.Retention, limit)
	switch {
	case errclass.Of(err).Is(errclass.RowsRefused) && limit > 1:
		p.step = max(1, limit/8)
		return false, nil
	case errclass.Of(err).Is(errclass.RowsRefused):
		return false, h.skipRefusedRow(ctx, t, err)
	case err != nil:
		return false, err
	}
	p.step = min(2*limit, removeStep)
	p.after = batch.Last
	p.removed += batch.Removed
	p.kept += batch.Walked - batch.Removed
	if batch.Unchanged > 0 {
		h.reportRefusal(p, errclass.ErrUnchanged)
	}
	h.retention.removed += batch.Removed
	h.report.Metrics.Housekeeping.Removed.Add(float64(batch.Removed))
	if batch.End && time.Since(h.retention.lastLogged) >= logInterval {
		h.logRemoved()
	}
	return batch.End, nil
}

// skipRefusedRow skips the next row, because Postgres refuses to remove it. The table's next pass tries it again.
func (h *Housekeeper) skipRefusedRow(ctx context.Context, t *retainedTable, refusal error) error {
	id, err := t.table.NextID(ctx, h.conn, t.pass.after)
	if err != nil {
		return err
	}
	t.pass.after = id
	h.reportRefusal(&t.pass, refusal)
	return nil
}

// reportRefusal reports that an old row could not be removed. It names the last id that the pass has examined.
func (h *Housekeeper) reportRefusal(p *pass, refusal error) {
	p.hasRefusal = true
	h.report.Board.Raise(problem.RemovalRefused, "", "id", p.after, "error", errclass.Summarize(refusal))
}

// passPause returns the pause between two passes over a table. It is a tenth of age, which is the retention period or the retry
// backoff, but at least minPause and at most limit.
func passPause(age, limit time.Duration) time.Duration { return min(max(age/10, minPause), limit) }

// logRemoved logs the number of removed rows and resets that count. It logs nothing if the count is 0.
func (h *Housekeeper) logRemoved() {
	if h.retention.removed == 0 {
		return
	}
	h.report.Log.Info("removed published rows", "rows", h.retention.removed, "older_than", h.config.Retention)
	h.retention.removed = 0
	h.retention.lastLogged = time.Now()
}
