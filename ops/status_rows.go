package ops

import (
	"context"
	"time"

	"github.com/jackc/pgerrcode"

	"outbox-relay/internal/postgres"
	"outbox-relay/ops/internal/checks"
	"outbox-relay/ops/internal/facts"
	"outbox-relay/outbox"
)

// readRows fills in the rows. If counting takes too long or waits for a lock, the rest of the status is still shown.
func (s *Status) readRows(ctx context.Context, f *facts.Set) error {
	s.Failures = []outbox.FailedRow{}
	var parked facts.Parked
	census, err := f.Census(ctx)
	if err == nil {
		parked, err = f.Parked(ctx)
	}
	if postgres.HasCode(err, pgerrcode.QueryCanceled) || postgres.IsLockConflict(err) {
		s.Rows.Error = &checks.Explain(err).What
		return nil
	}
	table := f.Settings.Relay.Table
	s.Rows.take(census, table.Mode, s.At)
	if table.Columns.DueAt != "" {
		s.Rows.Scheduled = &census.Scheduled
	}
	s.Rows.Failed = &parked.Count
	s.Rows.FailedExact = parked.IsExact
	s.Failures = append(s.Failures, parked.Newest...)
	return err
}

// take fills in the census. now is Postgres's time, with which created_at is compared.
func (r *RowsStatus) take(c outbox.Census, mode outbox.Mode, now time.Time) {
	r.Exact = c.Exact
	r.CountedNewest = c.Newest
	r.SampledEachPages = c.Step
	if mode == outbox.Keep {
		r.Kept = new(c.Pending + c.Published)
		return
	}
	r.Pending = &c.Pending
	r.Published = &c.Published
	r.PendingInNewest = &c.NewestPending
	r.LagSeconds = new(0.0)
	if c.OldestPending != nil {
		r.OldestPendingAt = new(c.OldestPending.UTC())
		*r.LagSeconds = max(0, now.Sub(*c.OldestPending).Seconds())
	} else if c.Pending > 0 {
		r.LagSeconds = nil
	}
}
