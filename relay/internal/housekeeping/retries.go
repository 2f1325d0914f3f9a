package housekeeping

import (
	"context"
	"fmt"
	"maps"
	"time"

	"outbox-relay/internal/problem"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/errclass"
)

// retries is how far the present pass over the failed rows is.
type retries struct {
	table int                 // whose rows the pass is about, in housekeeper.tables
	place outbox.Failure      // the last failure that the pass has looked at; zero: it begins
	unfit map[unfit]time.Time // failed rows that can't be published yet, and when that was found out
}

// unfit is a failed row that is left alone for a while.
type unfit struct {
	table int // in housekeeper.tables
	id    string
}

// stepRetries looks at the next failures that are due for a retry, and asks for those that can be published by
// now.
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

// nextRetryTable turns to the next table, and returns how long to rest before. The next round begins after a pause.
func (h *Housekeeper) nextRetryTable() time.Duration {
	h.retries.table = (h.retries.table + 1) % len(h.tables)
	h.retries.place = outbox.Failure{}
	if h.retries.table != 0 {
		return 0
	}
	return passPause(h.config.Retries.Backoff)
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

// selectPublishable returns the ids of those failures that could be published now. It reads the rows one by one,
// since the payload of a failed event may be very large. A row that doesn't fit is remembered, so that its
// payload isn't read again on every pass.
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
		case row == nil: // gone
		case row.Unprintable == "" && h.limits.Fits(&row.Event) == nil:
			ids = append(ids, failure.ID)
		default:
			h.postponeRetry(failure.ID)
		}
	}
	return ids, nil
}

// postponeRetry has a failed row left alone for a while.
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

// requestRetry sets the rows back to pending and writes the request for them into WAL, from where the relay gets it
// in commit order. If Postgres refuses several rows at once, each is tried by itself, so that one bad row
// doesn't stop the others.
func (h *Housekeeper) requestRetry(ctx context.Context, ids []string) error {
	if len(ids) == 0 {
		return nil
	}
	retried, err := h.retryTable().Retry(ctx, h.conn, ids)
	switch {
	case errclass.Of(err).Is(errclass.RowsRefused) && len(ids) > 1: // one of them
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
