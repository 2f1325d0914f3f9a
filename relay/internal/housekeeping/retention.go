package housekeeping

import (
	"cmp"
	"context"
	"slices"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/problem"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/errclass"
)

// retention is how far the present pass over the published rows is. The zero value is the beginning of the
// first one.
type retention struct {
	table      int       // whose rows the pass is about, in housekeeper.tables
	byTime     *bool     // whether whole partitions can be dropped instead of rows; nil: not known yet
	after      string    // the id up to which this pass has looked; empty: none
	step       int       // how many rows the next step looks at; 0: removeStep. It shrinks after a refusal, to find the row
	removed    int       // rows removed since the last line in the log
	lastLogged time.Time // when the log last said so
	inUse      bool      // the last attempt to drop partitions met a lock: see dropPartitions
}

// stepRetention removes the rows that are older than the retention: whole partitions if the table is partitioned by time,
// rows otherwise. After an error the next table is next.
func (h *Housekeeper) stepRetention(ctx context.Context) (rest time.Duration, err error) {
	defer func() {
		if err != nil {
			rest = h.nextRetentionTable()
		}
	}()
	if h.retention.byTime == nil {
		byTime, err := h.retentionTable().TimePartitioned(ctx, h.conn)
		if err != nil {
			return 0, err
		}
		h.retention.byTime = &byTime
	}
	if *h.retention.byTime && !h.retentionTable().Columns.AsIs { // the partitions of such a table are the application's
		return h.dropPartitions(ctx)
	}
	return h.removeRows(ctx)
}

// dropPartitions drops old partitions. The function in the database locks a partition, reads it, and then locks the
// table. If the recorder holds a lock on the table meanwhile and waits for the partition, the two would
// block each other, and with steady events they always would. The function then gives up with a notice. The
// next attempt therefore first waits until the recorder is idle and keeps it so: an idle recorder has no
// lock at all. That would hold up the recorder for nothing while somebody else, such as pg_dump, has the table locked for
// long.
//
// The function reads each partition whose time is over, also one that a failed event keeps for ever. So the longer it took,
// the longer the pause.
func (h *Housekeeper) dropPartitions(ctx context.Context) (time.Duration, error) {
	if h.retention.inUse {
		switch used, err := h.isLockedForLong(ctx); {
		case err != nil:
			return 0, err
		case used:
			return h.nextRetentionTable(), nil
		}
		h.recorderIdle.Lock()
		defer h.recorderIdle.Unlock()
	}
	h.retention.inUse = false
	began := time.Now()
	dropped, err := h.retentionTable().DropPartitions(ctx, h.conn, h.config.Retention)
	if err != nil {
		return 0, err
	}
	h.report.Metrics.Housekeeping.Dropped.Add(float64(len(dropped)))
	if len(dropped) > 0 {
		h.report.Log.Info("dropped partitions of published rows", "partitions", dropped, "older_than", h.config.Retention)
	}
	return max(h.nextRetentionTable(), dropShare*time.Since(began)), nil
}

// isLockedForLong reports whether some transaction has a lock on the table now and a second later.
func (h *Housekeeper) isLockedForLong(ctx context.Context) (bool, error) {
	before, err := h.retentionTable().UsedBy(ctx, h.conn)
	if err != nil || len(before) == 0 {
		return false, err
	}
	if err := wait.For(ctx, time.Second); err != nil {
		return false, err
	}
	now, err := h.retentionTable().UsedBy(ctx, h.conn)
	return slices.ContainsFunc(now, func(transaction string) bool { return slices.Contains(before, transaction) }), err
}

// retentionTable returns the table whose old rows are being removed.
func (h *Housekeeper) retentionTable() outbox.Table { return h.tables[h.retention.table] }

// nextRetentionTable turns to the next table, and returns how long to rest before. The next round begins after a pause.
func (h *Housekeeper) nextRetentionTable() time.Duration {
	h.retention.table = (h.retention.table + 1) % len(h.tables)
	h.retention.after = ""
	h.retention.byTime = nil
	if h.retention.table != 0 {
		return 0
	}
	return passPause(h.config.Retention)
}

// removeRows makes one step of a pass over the published rows, in the order of their ids. Each pass begins at
// the first id again, since a row can be published, or retried, long after it was inserted.
//
// If Postgres refuses to remove the rows of a step, the next steps are smaller until a single row is
// refused, which the pass then leaves out.
func (h *Housekeeper) removeRows(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	limit := cmp.Or(h.retention.step, removeStep)
	step, err := h.retentionTable().RemovePublished(ctx, h.conn, h.retention.after, h.config.Retention, limit)
	switch {
	case errclass.Of(err).Is(errclass.RowsRefused) && limit > 1: // some row of these
		h.retention.step = max(1, limit/8)
		return restShare * time.Since(began), nil
	case errclass.Of(err).Is(errclass.RowsRefused):
		return restShare * time.Since(began), h.skipRefusedRow(ctx, err)
	case err != nil:
		return 0, err
	}
	if step.Unchanged > 0 {
		h.reportUnremoved(step.Last, errclass.ErrUnchanged)
	}
	h.retention.step = 2 * limit
	if h.retention.step >= removeStep {
		h.retention.step = 0
	}
	h.retention.after = step.Last
	h.retention.removed += step.Removed
	h.report.Metrics.Housekeeping.Removed.Add(float64(step.Removed))
	if !step.End {
		return restShare * time.Since(began), nil
	}
	if time.Since(h.retention.lastLogged) >= logInterval {
		h.logRemoved()
	}
	return h.nextRetentionTable(), nil
}

// skipRefusedRow leaves the next row out of this pass, because Postgres refuses to remove it. The next pass tries
// it again.
func (h *Housekeeper) skipRefusedRow(ctx context.Context, refusal error) error {
	id, err := h.retentionTable().NextID(ctx, h.conn, h.retention.after)
	if err != nil {
		return err
	}
	h.retention.after = id
	h.reportUnremoved(id, refusal)
	return nil
}

// reportUnremoved reports that rows up to this id stay although they are old enough to be removed.
func (h *Housekeeper) reportUnremoved(id string, refusal error) {
	h.report.Board.Raise(problem.RemovalRefused, "", "id", id, "error", errclass.Summarize(refusal))
}

// passPause returns the pause between two passes that look for rows of that age: a tenth of it, within
// minPause and maxPause.
func passPause(age time.Duration) time.Duration { return min(max(age/10, minPause), maxPause) }

// logRemoved logs how many rows were removed since it last did, if any.
func (h *Housekeeper) logRemoved() {
	if h.retention.removed == 0 {
		return
	}
	h.report.Log.Info("removed published rows", "rows", h.retention.removed, "older_than", h.config.Retention)
	h.retention.removed = 0
	h.retention.lastLogged = time.Now()
}
