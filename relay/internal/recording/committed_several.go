package recording

import (
	"context"
	"slices"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/errclass"
)

// This file decides how long all tables wait for one that can't be read. Waiting keeps that table's events in order, and saves those
// whose rows are deleted. But it holds up every other table, so all tables share one allowance.

const (
	// lockAllowance is the limit for Recorder.lockWaits. Once it is used up, it comes back in 30 s.
	lockAllowance = 3 * time.Second
	// lockProbePause is the pause between two probes of a locked table.
	lockProbePause = 20 * time.Millisecond
	// lockAttemptTime is postgres.ShortLockWait as a duration.
	lockAttemptTime = 250 * time.Millisecond
)

// readSeveralTables answers the requests. The page of a table that can't be read gets the flag Unreadable.
func (c *CommittedRows) readSeveralTables(ctx context.Context, requests []*rowread.Request, bytes int) error {
	requests = c.dropStillUnreadable(ctx, requests)
	c.readDespiteShortLocks(ctx, requests, bytes)
	for _, q := range requests {
		table := c.tableOf(q.Wanted)
		if q.Err == nil {
			delete(c.skippedAt, table.Layout.OID)
			continue
		}
		if fatal := c.explainFailure(ctx, q.Err); fatal != nil {
			return fatal
		}
		markUnreadable(q)
		c.skippedAt[table.Layout.OID] = time.Now()
		c.recorder.report.Board.Raise(problem.RowsUnreadable, table.String(), "table", table.String(), "error", errclass.Summarize(q.Err))
	}
	return nil
}

func markUnreadable(q *rowread.Request) {
	*q.Page = rowread.Page{Answered: len(q.Wanted.IDs), Unreadable: true}
}

// dropStillUnreadable probes the tables that were skipped lately, and returns the requests that are worth a read.
// Postgres logs each read that fails, so a table that stays unreadable gets only one per unavailablePause.
func (c *CommittedRows) dropStillUnreadable(ctx context.Context, requests []*rowread.Request) []*rowread.Request {
	if len(c.skippedAt) == 0 || c.conn == nil {
		return requests
	}
	skipped := c.selectTables(requests, func(q *rowread.Request) bool {
		return time.Since(c.skippedAt[c.tableOf(q.Wanted).Layout.OID]) < unavailablePause
	})
	unreadable := rowread.ListUnreadable(ctx, c.conn, skipped)
	var others []*rowread.Request
	for _, q := range requests {
		if slices.Contains(unreadable, c.tableOf(q.Wanted).Layout.OID) {
			markUnreadable(q)
		} else {
			others = append(others, q)
		}
	}
	return others
}

// readDespiteShortLocks repeats the requests until none meets a lock, or the allowance is used up.
func (c *CommittedRows) readDespiteShortLocks(ctx context.Context, requests []*rowread.Request, bytes int) {
	for {
		began := time.Now()
		c.readPages(ctx, requests, bytes)
		locked := c.selectTables(requests, func(q *rowread.Request) bool { return postgres.IsLockConflict(q.Err) })
		if len(locked) == 0 || ctx.Err() != nil || !c.recorder.mayKeepWaiting(began) {
			return
		}
		c.awaitReadable(ctx, locked)
	}
}

// awaitReadable returns when all of the tables can be read, or the allowance is used up.
func (c *CommittedRows) awaitReadable(ctx context.Context, tables []outbox.Table) {
	for began := time.Now(); wait.For(ctx, lockProbePause) == nil; {
		isReadable := c.conn == nil || len(rowread.ListUnreadable(ctx, c.conn, tables)) == 0
		if !c.recorder.mayKeepWaiting(began) || isReadable {
			return
		}
	}
}

// mayKeepWaiting counts the time since a wait for a lock began, and reports whether some of the allowance is left.
func (r *Recorder) mayKeepWaiting(began time.Time) bool {
	now := time.Now()
	r.lockWaits.Spend(began, now)
	return r.lockWaits.Left(lockAllowance, now) > 0
}

func (c *CommittedRows) selectTables(requests []*rowread.Request, isWanted func(*rowread.Request) bool) (tables []outbox.Table) {
	for _, q := range requests {
		if isWanted(q) {
			tables = append(tables, c.tableOf(q.Wanted))
		}
	}
	return tables
}

// chooseLockWait sets lock_timeout for a read of so many tables. Each locked table costs one timeout, so the connection waits for
// no lock if all of these timeouts would exceed the allowance. It then stays so for a second at least, which saves round trips.
//
// An error is ignored, since the read fails in the same way.
func (c *CommittedRows) chooseLockWait(ctx context.Context, tables int) {
	now := time.Now()
	canAfford := !c.tables.Several() || time.Duration(tables)*lockAttemptTime <= c.recorder.lockWaits.Left(lockAllowance, now)
	waits := c.noLockWaitSince.IsZero()
	switch {
	case waits && !canAfford:
		_, _ = c.conn.Exec(ctx, `set lock_timeout = '`+postgres.NoLockWait+`'`)
		c.noLockWaitSince = now
	case !waits && canAfford && now.Sub(c.noLockWaitSince) >= time.Second:
		_, _ = c.conn.Exec(ctx, postgres.LimitLockWaits)
		c.noLockWaitSince = time.Time{}
	}
}
