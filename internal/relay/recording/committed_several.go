package recording

import (
	"context"
	"errors"
	"slices"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
)

// This file decides how long all tables wait for one that can't be read. Waiting keeps that table's events in order, and saves those
// whose rows are deleted. But it holds up every other table, so all tables share one allowance. Once that is used up, a
// read still waits for one lock_timeout.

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
	// explained is the last error that was examined. Tables that are locked together have the same one.
	var explained error
	for _, q := range requests {
		table := c.tableOf(q.Wanted)
		if q.Err == nil {
			delete(c.skippedAt, table.Layout.OID)
			continue
		}
		if !errors.Is(q.Err, explained) {
			if fatal := c.explainFailure(ctx, q.Err); fatal != nil {
				return fatal
			}
			explained = q.Err
			c.skipTablesLockedWith(ctx, table)
		}
		markUnreadable(q)
		c.skippedAt[table.Layout.OID] = time.Now()
		c.recorder.report.Board.Raise(problem.RowsUnreadable, table.String(), "table", table.String(), "error", errclass.Summarize(q.Err))
	}
	return nil
}

// skipTablesLockedWith also gives up on the other tables that the same transaction has locked. They stay locked for just as long,
// so an attempt on each would only hold up the rest.
func (c *CommittedRows) skipTablesLockedWith(ctx context.Context, skipped outbox.Table) {
	if c.conn.sql == nil {
		return
	}
	locked := rowread.ListLockedWith(ctx, c.conn.sql, skipped)
	for _, table := range c.tables.All() {
		if slices.Contains(locked, table.Layout.OID) {
			c.skippedAt[table.Layout.OID] = time.Now()
		}
	}
}

func markUnreadable(q *rowread.Request) {
	*q.Page = rowread.Page{Answered: len(q.Wanted.IDs), Unreadable: true}
}

// dropStillUnreadable probes the tables that were skipped lately, and returns the requests that are worth a read.
// Postgres logs each read that fails, so a table that stays unreadable gets only one per unavailablePause.
func (c *CommittedRows) dropStillUnreadable(ctx context.Context, requests []*rowread.Request) []*rowread.Request {
	if len(c.skippedAt) == 0 || c.conn.sql == nil {
		return requests
	}
	skipped := c.selectTables(requests, func(q *rowread.Request) bool {
		return time.Since(c.skippedAt[c.tableOf(q.Wanted).Layout.OID]) < unavailablePause
	})
	if len(skipped) == 0 {
		return requests
	}
	rowread.AwaitLocksOfEndedTransactions(ctx, c.conn.sql)
	unreadable := rowread.ListUnreadable(ctx, c.conn.sql, skipped)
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

// readDespiteShortLocks retries the requests whose lock is released in time. Those that are still blocked keep their lock error.
func (c *CommittedRows) readDespiteShortLocks(ctx context.Context, requests []*rowread.Request, bytes int) {
	// timedOut has the requests whose own read has met a lock.
	var timedOut []*rowread.Request
	for len(requests) > 0 {
		began := time.Now()
		c.readPages(ctx, requests, bytes)
		i := slices.IndexFunc(requests, func(q *rowread.Request) bool { return postgres.IsLockConflict(q.Err) })
		if i < 0 || ctx.Err() != nil || c.conn.sql == nil {
			return
		}
		failed := requests[i]
		locked := c.awaitUnlocked(ctx, c.selectTables(requests, needsRetry), began)
		// A read can keep failing for a lock that the probe doesn't see. So give up if it times out again after the allowance.
		if !c.recorder.mayKeepWaiting(began) && slices.Contains(timedOut, failed) {
			locked = append(locked, c.tableOf(failed.Wanted).Layout.OID)
		}
		timedOut = append(timedOut, failed)
		var next []*rowread.Request
		for _, q := range requests {
			switch {
			case !needsRetry(q):
			case slices.Contains(locked, c.tableOf(q.Wanted).Layout.OID):
				q.Err = failed.Err
			default:
				next = append(next, q)
			}
		}
		requests = next
	}
}

func needsRetry(q *rowread.Request) bool {
	return postgres.IsLockConflict(q.Err) || errors.Is(q.Err, postgres.ErrNotSent)
}

// awaitUnlocked waits for the locked ones among the tables, within the allowance. It returns the OIDs of those that are still locked.
//
// One table has already waited since "began". Any other tables share at least one more lock_timeout.
func (c *CommittedRows) awaitUnlocked(ctx context.Context, tables []outbox.Table, began time.Time) []uint32 {
	earliestEnd := time.Now()
	if len(tables) > 1 {
		earliestEnd = earliestEnd.Add(lockAttemptTime)
	}
	for {
		isLastProbe := !c.recorder.mayKeepWaiting(began) && !time.Now().Before(earliestEnd)
		locked := rowread.ListReadLocked(ctx, c.conn.sql, tables)
		if len(locked) == 0 || isLastProbe || wait.For(ctx, lockProbePause) != nil {
			return locked
		}
		tables = slices.DeleteFunc(tables, func(t outbox.Table) bool { return !slices.Contains(locked, t.Layout.OID) })
	}
}

// mayKeepWaiting counts the time since a wait for a lock began, and reports whether some of the allowance is left.
func (r *Recorder) mayKeepWaiting(began time.Time) bool {
	now := time.Now()
	r.lockWaits.Spend(lockAllowance, began, now)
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
