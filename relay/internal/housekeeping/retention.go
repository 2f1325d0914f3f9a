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

// retention is the progress of a scan for old published rows. The zero value starts at the first row of the first table.
type retention struct {
	// table is the index of the current table in Housekeeper.tables.
	table int
	// byTime says whether the table is partitioned by time. It is nil until that has been checked.
	byTime *bool
	// after is the last id that this scan has examined. It is empty at the start of a table.
	after string
	// step is how many rows the next statement examines; 0 means removeStep. It shrinks after an error, to isolate the row that
	// caused the error.
	step int
	// removed is the number of rows that were removed since lastLogged.
	removed int
	// lastLogged is when the number of removed rows was last logged.
	lastLogged time.Time
	// inUse is true if the last attempt to drop partitions failed to get a lock.
	inUse bool
}

// stepRetention removes rows that are older than the retention. If the table is partitioned by time, it drops whole partitions.
// After an error, it moves on to the next table.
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
	// With OUTBOX_TABLE_LAYOUT=as-is, the partitions belong to the application, so the relay never drops them.
	if *h.retention.byTime && !h.retentionTable().Columns.AsIs {
		return h.dropPartitions(ctx)
	}
	return h.removeRows(ctx)
}

// dropPartitions drops the table's old partitions, and returns how long retention should pause.
//
// A drop locks the partition and then the table. The recorder, which marks rows as published, takes these locks in the opposite
// order, so the two conflict under load. After a conflict, dropPartitions therefore pauses the recorder for the next attempt.
// If a long transaction such as pg_dump's would block that attempt anyway, the attempt is skipped.
//
// An attempt reads all old partitions, so it can be slow. The returned pause grows with its duration.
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

// isLockedForLong reports whether a transaction holds a lock on the table now, and still holds one a second later.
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

// nextRetentionTable moves on to the next table, and returns how long to wait before scanning it. The wait is 0 unless the scan
// starts over at the first table.
func (h *Housekeeper) nextRetentionTable() time.Duration {
	h.retention.table = (h.retention.table + 1) % len(h.tables)
	h.retention.after = ""
	h.retention.byTime = nil
	if h.retention.table != 0 {
		return 0
	}
	return passPause(h.config.Retention)
}

// removeRows removes the next batch of old published rows, in the order of their ids. Each scan of the table begins at the
// first id again, since a row can be published, or retried, long after it was inserted.
//
// If Postgres refuses to remove a batch, the next batches shrink until a single row is refused. The scan then skips that row.
func (h *Housekeeper) removeRows(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	limit := cmp.Or(h.retention.step, removeStep)
	step, err := h.retentionTable().RemovePublished(ctx, h.conn, h.retention.after, h.config.Retention, limit)
	switch {
	case errclass.Of(err).Is(errclass.RowsRefused) && limit > 1:
		// Postgres refuses to remove some row of this batch. Try smaller batches to isolate that row.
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

// skipRefusedRow skips the next row, because Postgres refuses to remove it. The next scan of the table tries it again.
func (h *Housekeeper) skipRefusedRow(ctx context.Context, refusal error) error {
	id, err := h.retentionTable().NextID(ctx, h.conn, h.retention.after)
	if err != nil {
		return err
	}
	h.retention.after = id
	h.reportUnremoved(id, refusal)
	return nil
}

// reportUnremoved reports that an old row could not be removed. id is that row's id, or the last id of its batch.
func (h *Housekeeper) reportUnremoved(id string, refusal error) {
	h.report.Board.Raise(problem.RemovalRefused, "", "id", id, "error", errclass.Summarize(refusal))
}

// passPause returns the pause between two full scans of the tables. The argument is the retention period or the retry backoff.
// The pause is a tenth of that, within fixed bounds.
func passPause(age time.Duration) time.Duration { return min(max(age/10, minPause), maxPause) }

// logRemoved logs the number of removed rows and resets that count. It logs nothing if the count is 0.
func (h *Housekeeper) logRemoved() {
	if h.retention.removed == 0 {
		return
	}
	h.report.Log.Info("removed published rows", "rows", h.retention.removed, "older_than", h.config.Retention)
	h.retention.removed = 0
	h.retention.lastLogged = time.Now()
}
