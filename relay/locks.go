package relay

// This file names the locks that a relay waits for.

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/endpoints"
)

// lockSearchPause is the pause between two searches for the holder of a lock.
const lockSearchPause = 3 * time.Second

// lockSymptoms are the problems whose cause can be a lock.
var lockSymptoms = []*problem.Kind{problem.RequestAwaitsLock, problem.RowsUnreadable, problem.TableUnavailable}

// watchLocks is the step of the job that keeps problem.TableLocked up to date. It asks Postgres only if there is a sign of a lock.
func (s *session) watchLocks(ctx context.Context) (time.Duration, error) {
	board := s.report.Board
	isProven := s.recorder.State().LockWait >= postgres.CheckLockLimit
	if !isProven && !slices.ContainsFunc(lockSymptoms, board.Has) {
		board.Clear(problem.TableLocked, "")
		return time.Second, nil
	}
	return lockSearchPause, s.recorder.Probe(ctx, func(ctx context.Context, db *endpoints.Database) error {
		reportLocks(ctx, board, db.SQL, db.Table, isProven)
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
