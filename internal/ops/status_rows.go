package ops

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// readRows fills in the rows. If Postgres refuses to count them, the rest of the status is still shown. Only wrong variables,
// missing privileges and a lost connection are errors.
func (s *Status) readRows(ctx context.Context, f *facts.Set) error {
	s.Failures = []outbox.FailedRow{}
	err := s.countRows(ctx, f)
	refusal, isFromPostgres := errors.AsType[*pgconn.PgError](err)
	if !isFromPostgres || refusal.SeverityUnlocalized == "FATAL" || postgres.IsDenied(err) || postgres.IsMissingColumn(err) {
		return err
	}
	s.Rows.Error = &checks.Explain(err).What
	return nil
}

func (s *Status) countRows(ctx context.Context, f *facts.Set) error {
	census, err := f.Census(ctx)
	if err != nil {
		return err
	}
	parked, err := f.Parked(ctx)
	if err != nil {
		return err
	}
	table := f.Settings.Relay.Table
	s.Rows.take(census, table.Mode, s.At)
	if table.Columns.DueAt != "" {
		s.Rows.Scheduled = &census.Scheduled
	}
	s.Rows.Failed = &parked.Count
	s.Rows.Followers = &parked.Followers
	s.Rows.FailedExact = parked.IsExact
	s.Failures = append(s.Failures, parked.Newest...)
	return nil
}

// take fills in the census. now is Postgres's time, with which created_at is compared.
func (r *RowsStatus) take(c mapping.Census, mode outbox.Mode, now time.Time) {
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
