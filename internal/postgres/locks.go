package postgres

// Two rules keep our statements from deadlocking the application's migrations.
//
//  1. A transaction takes its strongest lock on a table first: see mapping.Table.LockFirst. If two sessions hold locks on one
//     table and each asks for a stronger one, Postgres fails the second at once, whatever the timeouts are.
//  2. A statement waits for a lock for ShortLockWait at most. Even a plain SELECT holds its table while it waits for a partition
//     or an index. To wait longer, the caller repeats the statement, and holds no lock in between.
//
// Source: ProcSleep in src/backend/storage/lmgr/proc.c.

import (
	"context"
	"math"
	"time"

	"github.com/jackc/pgerrcode"

	"outbox-relay/internal/base/backoff"
	"outbox-relay/internal/base/wait"
)

// ShortLockWait is a lock_timeout well below the default deadlock_timeout, so that we give up before Postgres chooses a victim.
const ShortLockWait = "250ms"

// LimitLockWaits is the statement that sets a session's lock_timeout to ShortLockWait.
const LimitLockWaits = `set lock_timeout = '` + ShortLockWait + `'`

// Limits for RetryLocked.
const (
	// CheckLockLimit is for work that can report a locked table and continue.
	CheckLockLimit = 2 * time.Second
	// CommandLockLimit is for a command that fails without the lock.
	CommandLockLimit = 10 * time.Second
	// NoLockLimit lets only the context end the attempts.
	NoLockLimit time.Duration = math.MaxInt64
)

// lockBackoff has the pauses between attempts. They grow, since Postgres logs each attempt that fails.
var lockBackoff = backoff.Doubling{First: 10 * time.Millisecond, Max: time.Second}

// IsLockConflict reports whether a statement failed because another transaction holds a lock.
func IsLockConflict(err error) bool {
	return HasCode(err, pgerrcode.LockNotAvailable, pgerrcode.DeadlockDetected)
}

// RetryLocked calls attempt again while it fails with a lock conflict, until the limit is over. It returns the last error.
// An attempt that fails must release its locks, and be safe to repeat. An observer of ctx gets each conflict that is retried.
func RetryLocked(ctx context.Context, limit time.Duration, attempt func() error) error {
	began := time.Now()
	for retry := 0; ; retry++ {
		err := attempt()
		if !IsLockConflict(err) || time.Since(began) >= limit {
			return err
		}
		wait.ReportFailure(ctx, err)
		if err := wait.For(ctx, lockBackoff.Delay(retry)); err != nil {
			return err
		}
	}
}
