package relay

// This file names the locks that a relay waits for.

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
)

// lockSearchPause is the pause between two searches for the holder of a lock.
const lockSearchPause = 3 * time.Second

// lockSymptoms are the problems whose cause can be a lock.
var lockSymptoms = []*problem.Kind{problem.RequestAwaitsLock, problem.RowsUnreadable, problem.TableUnavailable}

// hasWaitedForLock reports whether the recorder's wait for a lock is proven, and long enough to report.
func (s *session) hasWaitedForLock() bool {
	return s.recorder.State().LockWait >= postgres.CheckLockLimit
}

func (s *session) hasSignOfLock() bool {
	return s.hasWaitedForLock() || slices.ContainsFunc(lockSymptoms, s.report.Board.Has)
}

// watchLocks is the step of the job that raises problem.TableLocked. Relay.refreshProblems clears it when the last sign is gone.
func (s *session) watchLocks(ctx context.Context) (time.Duration, error) {
	if !s.hasSignOfLock() {
		return time.Second, nil
	}
	return lockSearchPause, s.recorder.Probe(ctx, func(ctx context.Context, db *endpoints.Database) error {
		reportLocks(ctx, s.report.Board, db.SQL, db.Table, s.hasWaitedForLock())
		// The job that usually reads the slot waits for the lock, too, and the alerts on WAL need its metrics. That job reports any error later.
		_ = s.slotStats.Refresh(ctx, db.Table, db.SQL, s.recorder.Recorded)
		return nil
	})
}

// reportLocks raises or clears problem.TableLocked. A wait that is proven is reported even if its lock isn't found.
func reportLocks(ctx context.Context, board *problem.Board, conn *pgx.Conn, tables outbox.Table, isProven bool) {
	locks, _ := inspect.FindLocks(ctx, conn, tables) // a service may withhold pg_locks
	if isProven || len(locks) > 0 {
		board.Raise(problem.TableLocked, "", "reason", inspect.DescribeLocks(locks))
	} else {
		board.Clear(problem.TableLocked, "")
	}
}

// untilUnlocked repeats a step of a start while a table is locked. A start during a migration is slow, but hasn't failed.
func untilUnlocked(e *endpoints.Conns, step func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		defer e.Report.Board.Clear(problem.TableLocked, "")
		searched := time.Now()
		return postgres.RetryLocked(ctx, postgres.NoLockLimit, func() error {
			err := step(ctx)
			if postgres.IsLockConflict(err) && time.Since(searched) >= lockSearchPause {
				searched = time.Now()
				reportLocks(ctx, e.Report.Board, e.DB.SQL, e.Config.Table, true)
			}
			return err
		})
	}
}
