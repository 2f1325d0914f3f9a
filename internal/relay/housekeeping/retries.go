package housekeeping

import (
	"context"
	"fmt"
	"hash/maphash"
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
	// postponed has a hash for each failed row that still can't be published. So a row costs little memory, and needs no limit.
	postponed map[uint64]struct{}
	// recheckAt is when the postponed rows are read again. It is zero until a scan has ended with some.
	recheckAt time.Time
}

// rowSeed is the seed of the hashes in retries.postponed.
var rowSeed = maphash.MakeSeed()

// hashRow returns the hash of a row of the current table.
func (r *retries) hashRow(id string) uint64 { return maphash.String(rowSeed, id) + uint64(r.table) }

// stepRetries reads the next batch of failed rows that are due for a retry. It retries those that can be published now.
func (h *Housekeeper) stepRetries(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	due, err := h.config.Retries.Due(ctx, h.conn, h.retryTable(), h.retries.place, retryListStep)
	unread := h.retries.takeUnread(due)
	var ids []string
	if err == nil {
		ids, err = h.selectPublishable(ctx, unread)
	}
	if err == nil {
		err = h.requestRetry(ctx, ids)
	}
	switch {
	case err != nil, len(due) < retryListStep && len(unread) < retryStep:
		return h.nextRetryTable(), err
	case len(unread) == 0:
		return listShare * time.Since(began), nil
	}
	return restShare * time.Since(began), nil
}

// takeUnread returns the first retryStep failures that aren't postponed, and moves the scan's place past them.
func (r *retries) takeUnread(due []outbox.Failure) (unread []outbox.Failure) {
	for _, failure := range due {
		if len(unread) == retryStep {
			break
		}
		r.place = failure
		if _, isPostponed := r.postponed[r.hashRow(failure.ID)]; !isPostponed {
			unread = append(unread, failure)
		}
	}
	return unread
}

// nextRetryTable moves on to the next table, and returns how long to wait before scanning it. The wait is 0 unless the scan
// starts over at the first table.
func (h *Housekeeper) nextRetryTable() time.Duration {
	r := &h.retries
	r.table = (r.table + 1) % len(h.tables)
	r.place = outbox.Failure{}
	switch {
	case r.table != 0:
		return 0
	case len(r.postponed) == 0:
	case r.recheckAt.IsZero():
		r.recheckAt = time.Now().Add(unfitPause)
	case time.Now().After(r.recheckAt):
		r.postponed = map[uint64]struct{}{}
		r.recheckAt = time.Time{}
	}
	return passPause(h.config.Retries.Backoff, maxPause)
}

// retryTable returns the table whose failed rows are being retried.
func (h *Housekeeper) retryTable() outbox.Table { return h.tables[h.retries.table] }

// selectPublishable returns the ids of the failed rows that could be published now, and aren't locked. It postpones those that
// don't fit. It reads one row at a time, since a failed event's payload may be very large.
func (h *Housekeeper) selectPublishable(ctx context.Context, due []outbox.Failure) ([]string, error) {
	if len(due) == 0 {
		return nil, nil
	}
	asking, cancel := context.WithTimeout(ctx, refreshLimit)
	defer cancel()
	if err := h.limits.Refresh(asking); err != nil {
		return nil, fmt.Errorf("read the size limits of messages: %w", err)
	}
	var fitting []outbox.Failure
	for _, failure := range due {
		rows, err := h.retryTable().WithMaxBytes(h.limits.LargestEvent()).Rows(ctx, h.conn, []string{failure.ID})
		if err != nil {
			return nil, err
		}
		switch row := rows[failure.ID]; {
		case row == nil:
			// The row has been deleted.
		case row.Unprintable == "" && h.limits.Fits(&row.Event) == nil:
			fitting = append(fitting, failure)
		default:
			h.postponeRetry(failure.ID)
		}
	}
	if len(fitting) == 0 {
		return nil, nil
	}
	return h.retryTable().SelectUnlocked(ctx, h.conn, fitting)
}

// postponeRetry excludes a failed row from retries for about unfitPause.
func (h *Housekeeper) postponeRetry(id string) {
	h.retries.postponed[h.retries.hashRow(id)] = struct{}{}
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
