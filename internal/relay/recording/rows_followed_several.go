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
func (t *Rows) readSeveralTables(ctx context.Context, requests []*rowread.Request) error {
	requests = t.dropStillUnreadable(ctx, requests)
	t.readDespiteShortLocks(ctx, requests)
	// explained is the last error that was examined. Tables that are locked together have the same one.
	var explained error
	for _, q := range requests {
		table := t.tableOf(q.Wanted)
		if q.Err == nil {
			delete(t.skippedAt, table.Layout.OID)
			continue
		}
		if !errors.Is(q.Err, explained) {
			if fatal := t.explainFailure(ctx, q.Err); fatal != nil {
				return fatal
			}
			explained = q.Err
			t.skipTablesLockedWith(ctx, table)
		}
		markUnreadable(q)
		t.skippedAt[table.Layout.OID] = time.Now()
		t.recorder.report.Board.Raise(problem.RowsUnreadable, table.String(), "table", table.String(), "error", errclass.Summarize(q.Err))
	}
	return nil
}

// skipTablesLockedWith also gives up on the other tables that the same transaction has locked. They stay locked for just as long,
// so an attempt on each would only hold up the rest.
func (t *Rows) skipTablesLockedWith(ctx context.Context, skipped outbox.Table) {
	if t.conn.sql == nil {
		return
	}
	locked := rowread.ListLockedWith(ctx, t.conn.sql, skipped)
	for _, table := range t.tables.All() {
		if slices.Contains(locked, table.Layout.OID) {
			t.skippedAt[table.Layout.OID] = time.Now()
		}
	}
}

func markUnreadable(q *rowread.Request) {
	*q.Page = rowread.Page{Answered: len(q.Wanted.IDs), Unreadable: true}
}

// dropStillUnreadable probes the tables that were skipped lately, and returns the requests that are worth a read.
// Postgres logs each read that fails, so a table that stays unreadable gets only one per unavailablePause.
func (t *Rows) dropStillUnreadable(ctx context.Context, requests []*rowread.Request) []*rowread.Request {
	if len(t.skippedAt) == 0 || t.conn.sql == nil {
		return requests
	}
	skipped := t.selectTables(requests, func(q *rowread.Request) bool {
		return time.Since(t.skippedAt[t.tableOf(q.Wanted).Layout.OID]) < unavailablePause
	})
	if len(skipped) == 0 {
		return requests
	}
	rowread.AwaitLocksOfEndedTransactions(ctx, t.conn.sql)
	unreadable := rowread.ListUnreadable(ctx, t.conn.sql, skipped)
	var others []*rowread.Request
	for _, q := range requests {
		if slices.Contains(unreadable, t.tableOf(q.Wanted).Layout.OID) {
			markUnreadable(q)
		} else {
			others = append(others, q)
		}
	}
	return others
}

// readDespiteShortLocks retries the requests whose lock is released in time. Those that are still blocked keep their lock error.
func (t *Rows) readDespiteShortLocks(ctx context.Context, requests []*rowread.Request) {
	// timedOut has the requests whose own read has met a lock.
	var timedOut []*rowread.Request
	for len(requests) > 0 {
		began := time.Now()
		t.readPages(ctx, requests)
		i := slices.IndexFunc(requests, func(q *rowread.Request) bool { return postgres.IsLockConflict(q.Err) })
		if i < 0 || ctx.Err() != nil || t.conn.sql == nil {
			return
		}
		failed := requests[i]
		locked := t.awaitUnlocked(ctx, t.selectTables(requests, needsRetry), began)
		// A read can keep failing for a lock that the probe doesn't see. So give up if it times out again after the allowance.
		if !t.recorder.mayKeepWaiting(began) && slices.Contains(timedOut, failed) {
			locked = append(locked, t.tableOf(failed.Wanted).Layout.OID)
		}
		timedOut = append(timedOut, failed)
		var next []*rowread.Request
		for _, q := range requests {
			switch {
			case !needsRetry(q):
			case slices.Contains(locked, t.tableOf(q.Wanted).Layout.OID):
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
func (t *Rows) awaitUnlocked(ctx context.Context, tables []outbox.Table, began time.Time) []uint32 {
	earliestEnd := time.Now()
	if len(tables) > 1 {
		earliestEnd = earliestEnd.Add(lockAttemptTime)
	}
	for {
		isLastProbe := !t.recorder.mayKeepWaiting(began) && !time.Now().Before(earliestEnd)
		locked := rowread.ListReadLocked(ctx, t.conn.sql, tables)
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

func (t *Rows) selectTables(requests []*rowread.Request, isWanted func(*rowread.Request) bool) (tables []outbox.Table) {
	for _, q := range requests {
		if isWanted(q) {
			tables = append(tables, t.tableOf(q.Wanted))
		}
	}
	return tables
}
