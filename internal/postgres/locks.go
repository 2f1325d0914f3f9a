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
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
)

// ShortLockWait is a lock_timeout well below the default deadlock_timeout, so that we give up before Postgres chooses a victim.
const ShortLockWait = "250ms"

// LimitLockWaits is the statement that gives a session that lock_timeout.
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

// The pause between two attempts doubles from the first to the last, since Postgres logs each attempt that fails.
const (
	firstLockPause = 10 * time.Millisecond
	lastLockPause  = time.Second
)

// IsLockConflict reports whether a statement failed because another transaction holds a lock.
func IsLockConflict(err error) bool {
	return HasCode(err, pgerrcode.LockNotAvailable, pgerrcode.DeadlockDetected)
}

// RetryLocked calls attempt again while it fails with a lock conflict, until the limit is over. It returns the last error.
// An attempt that fails must release its locks, and be safe to repeat. An observer of ctx gets each conflict that is retried.
func RetryLocked(ctx context.Context, limit time.Duration, attempt func() error) error {
	began := time.Now()
	for pause := firstLockPause; ; pause = min(2*pause, lastLockPause) {
		err := attempt()
		if !IsLockConflict(err) || time.Since(began) >= limit {
			return err
		}
		wait.ReportFailure(ctx, err)
		if err := wait.For(ctx, pause); err != nil {
			return err
		}
	}
}

// writableWait is below the default deadlock_timeout, after which log_lock_waits would write a line.
const writableWait = "900ms"

// AwaitWritable waits for each of the tables, which are quoted for SQL, until no lock prevents writes to it. It gives up if one is
// still locked after writableWait. Postgres logs nothing then, so it can be called in a loop.
//
// The connection must be outside a transaction, so that it holds no lock while it waits and can't cause a deadlock.
func AwaitWritable(ctx context.Context, conn *pgx.Conn, tables ...string) (isLocked bool, _ error) {
	for _, table := range tables {
		// Preparing a DELETE waits for the lock on the table, but locks none of its partitions or indexes. Unlike LOCK TABLE,
		// it needs no privilege.
		attempt := `begin
				prepare outbox_relay_awaits_lock as delete from ` + table + ` where false;
				deallocate outbox_relay_awaits_lock;
			exception when lock_not_available then
				set local outbox_relay.is_locked = 'yes';
			end`
		results, err := conn.PgConn().Exec(ctx, `set local lock_timeout = '`+writableWait+`'; do `+Literal(attempt)+`;
			select 1 where pg_catalog.current_setting('outbox_relay.is_locked', true) = 'yes'`).ReadAll()
		if err != nil {
			return false, fault.Wrap(err, "wait for a lock on %s", table)
		}
		if len(results[len(results)-1].Rows) > 0 {
			return true, nil
		}
	}
	return false, nil
}
