package housekeeping

import (
	"context"
	"fmt"
	"maps"
	"time"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/errclass"
)

// retries is the progress of a scan for failed rows to retry.
type retries struct {
	// table is the index of the current table in Housekeeper.tables.
	table int
	// place is the last failed row that this scan has examined. It is zero at the start of a table.
	place outbox.Failure
	// unfit maps each failed row that still can't be published to the time of its last check.
	unfit map[unfit]time.Time
}

// unfit identifies a failed row that is excluded from automatic retries for a while.
type unfit struct {
	// table is an index in Housekeeper.tables.
	table int
	id    string
}

// stepRetries reads the next batch of failed rows that are due for a retry. It retries those that can be published now.
func (h *Housekeeper) stepRetries(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	due, err := h.config.Retries.Due(ctx, h.conn, h.retryTable(), h.retries.place, h.postponedIDs(), retryStep)
	var ids []string
	if err == nil {
		ids, err = h.selectPublishable(ctx, due)
	}
	if err == nil {
		err = h.requestRetry(ctx, ids)
	}
	if err != nil {
		return h.nextRetryTable(), err
	}
	if len(due) == retryStep {
		h.retries.place = due[len(due)-1]
		return restShare * time.Since(began), nil
	}
	maps.DeleteFunc(h.retries.unfit, func(_ unfit, seen time.Time) bool { return time.Since(seen) > unfitPause })
	return h.nextRetryTable(), nil
}

// nextRetryTable moves on to the next table, and returns how long to wait before scanning it. The wait is 0 unless the scan
// starts over at the first table.
func (h *Housekeeper) nextRetryTable() time.Duration {
	h.retries.table = (h.retries.table + 1) % len(h.tables)
	h.retries.place = outbox.Failure{}
	if h.retries.table != 0 {
		return 0
	}
	return passPause(h.config.Retries.Backoff, maxPause)
}

// postponedIDs returns the ids of the table's rows that can't be published yet.
func (h *Housekeeper) postponedIDs() (ids []string) {
	for row := range h.retries.unfit {
		if row.table == h.retries.table {
			ids = append(ids, row.id)
		}
	}
	return ids
}

// retryTable returns the table whose failed rows are being retried.
func (h *Housekeeper) retryTable() outbox.Table { return h.tables[h.retries.table] }

// selectPublishable returns the ids of the failed rows that could be published now. It excludes the others from retries for a
// while. It reads one row at a time, since a failed event's payload may be very large.
func (h *Housekeeper) selectPublishable(ctx context.Context, due []outbox.Failure) ([]string, error) {
	if len(due) == 0 {
		return nil, nil
	}
	asking, cancel := context.WithTimeout(ctx, refreshLimit)
	defer cancel()
	if err := h.limits.Refresh(asking); err != nil {
		return nil, fmt.Errorf("read the size limits of messages: %w", err)
	}
	var ids []string
	for _, failure := range due {
		rows, err := h.retryTable().WithMaxBytes(h.limits.LargestEvent()).Rows(ctx, h.conn, []string{failure.ID})
		if err != nil {
			return nil, err
		}
		switch row := rows[failure.ID]; {
		case row == nil:
			// The row has been deleted.
		case row.Unprintable == "" && h.limits.Fits(&row.Event) == nil:
			ids = append(ids, failure.ID)
		default:
			h.postponeRetry(failure.ID)
		}
	}
	return ids, nil
}

// postponeRetry excludes a failed row from retries for unfitPause.
func (h *Housekeeper) postponeRetry(id string) {
	if len(h.retries.unfit) < maxUnfit {
		h.retries.unfit[unfit{h.retries.table, id}] = time.Now()
	}
}

// postponeRefused excludes failed rows from retries for unfitPause, because Postgres refuses to change them.
func (h *Housekeeper) postponeRefused(ids []string, refusal error) {
	for _, id := range ids {
		h.postponeRetry(id)
	}
	h.report.Board.Raise(problem.RetryRefused, "", "ids", ids, "error", errclass.Summarize(refusal))
}

// requestRetry sets the rows back to pending, and writes a retry request to WAL. The relay publishes the rows when the slot
// delivers that request.
//
// If Postgres refuses the update, requestRetry tries the rows one by one, so that one bad row doesn't block the others.
func (h *Housekeeper) requestRetry(ctx context.Context, ids []string) error {
	if len(ids) == 0 {
		return nil
	}
	retried, err := h.retryTable().Retry(ctx, h.conn, ids)
	switch {
	case errclass.Of(err).Is(errclass.RowsRefused) && len(ids) > 1:
		// At least one row can't be changed, so try each alone.
		for _, id := range ids {
			if err := h.requestRetry(ctx, []string{id}); err != nil {
				return err
			}
		}
		return nil
	case err == nil && retried == 0:
		err = errclass.ErrUnchanged
		fallthrough
	case errclass.Of(err).Is(errclass.RowsRefused):
		h.postponeRefused(ids, err)
		return nil
	case err != nil:
		return err
	}
	h.report.Metrics.Housekeeping.Retried.Add(float64(retried))
	h.report.Log.Info("retrying failed events that can be published now", "events", retried)
	return nil
}
