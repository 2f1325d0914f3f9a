package ops

import (
	"context"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// count fills in the rows.
func (a Admin) count(ctx context.Context, conn *pgx.Conn, s *Status) error {
	var since time.Time
	if s.Checkpoint != nil {
		since = s.Checkpoint.UpdatedAt.Add(-standsAfter)
	}
	census, err := a.census(ctx, conn, since)
	if err != nil {
		return err
	}
	s.Rows.take(census, a.Table.Mode, s.At)
	if a.Table.Columns.DueAt != "" {
		s.Rows.Scheduled = &census.Scheduled
	}
	return a.listFailures(ctx, conn, s)
}

// listFailures fills in the failed rows.
func (a Admin) listFailures(ctx context.Context, conn *pgx.Conn, s *Status) error {
	failed, exact, newest, err := a.Table.Failures(ctx, conn, listedFailures)
	if err != nil {
		return err
	}
	for i := range newest {
		newest[i].FailedAt = newest[i].FailedAt.UTC()
	}
	s.Rows.Failed, s.Rows.FailedExact, s.Failures = &failed, exact, newest
	return nil
}

// tryCount lets count fill in the status, and waits a moment for a locked table.
func (in *inspection) tryCount(ctx context.Context, count func(context.Context, *pgx.Conn, *Status) error) error {
	err := in.admin.retryLocked(ctx, func() error { return count(ctx, in.conn, in.status) })
	return in.status.noteUncounted(ctx, in.admin, err)
}

// noteUncounted takes the error of a count. One that took too long, or waited for a lock, is left out with its reason,
// and the rest of the status is still shown. It returns any other error.
func (s *Status) noteUncounted(ctx context.Context, a Admin, err error) error {
	switch {
	case postgres.HasCode(err, pgerrcode.QueryCanceled) && ctx.Err() == nil: // by statement_timeout
		s.Rows = RowsStatus{Error: new("counting takes longer than " + outbox.CensusSettings()["statement_timeout"]), remedy: quote.Statement("VACUUM (ANALYZE) "+a.Table.String()) + " is due"}
	case postgres.HasCode(err, pgerrcode.LockNotAvailable):
		s.Rows = RowsStatus{Error: new("somebody has locked the table"), remedy: "end the transaction that holds the lock: pg_locks has its process id"}
	default:
		return err
	}
	return nil
}

// census counts the rows of all tables: see outbox.Table.Census.
func (a Admin) census(ctx context.Context, conn *pgx.Conn, since time.Time) (all outbox.Census, err error) {
	for i, table := range a.Table.All() {
		c, err := table.Census(ctx, conn, since)
		if err != nil {
			return all, err
		}
		if i == 0 {
			all = c
			continue
		}
		all.Add(c)
	}
	return all, nil
}

// take fills in the census. now is Postgres's time, with which created_at is compared.
func (r *RowsStatus) take(c outbox.Census, mode outbox.Mode, now time.Time) {
	r.Exact, r.CountedNewest, r.SampledEachPages = c.Exact, c.Newest, c.Step
	if mode == outbox.Keep {
		r.Kept = new(c.Pending + c.Published)
		return
	}
	r.Pending, r.Published, r.PendingInNewest = &c.Pending, &c.Published, &c.NewestPending
	r.LagSeconds, r.waiting = new(0.0), c.OldestSince
	if c.OldestPending != nil {
		r.OldestPendingAt = new(c.OldestPending.UTC())
		*r.LagSeconds = max(0, now.Sub(*c.OldestPending).Seconds())
	} else if c.Pending > 0 {
		r.LagSeconds = nil
	}
}
