package chaos

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/base/wait"
	pg "outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// schemaTool migrates the outboxes as an application does. Writers that could deadlock it pause meanwhile, so that the
// relay or a command is part of any deadlock.
type schemaTool struct {
	*season
	outboxes   []string
	migrations []testenv.Migration // in the order of their turns
	found      findings
	// lockTime is the most that a relay can have spent of its allowance for locks.
	lockTime wait.Allowance
	// afterLock is called after each migration, unless it is nil. isLong says that the lock may have outlasted that allowance.
	afterLock func(began time.Time, isLong bool)
}

func newSchemaTool(s *season, outboxes []string) *schemaTool {
	s.Helper()
	t := &schemaTool{season: s, outboxes: outboxes}
	s.query(func(ctx context.Context, conn *pgx.Conn) (err error) {
		t.migrations, err = testenv.PrepareMigrations(ctx, conn, outboxes...)
		return err
	})
	s.random.Shuffle(len(t.migrations), reflect.Swapper(t.migrations))
	return t
}

// migrateNext calls begin, and runs the migration whose turn it is.
func (t *schemaTool) migrateNext(begin func()) {
	t.Helper()
	next := t.migrations[0]
	t.migrations = append(t.migrations[1:], next)
	if t.writers != nil {
		defer t.writers.pause()()
		defer t.allowSweeps()()
		t.insertIntoEach()
	}
	begin()
	defer t.noteLock(time.Now())
	// The pause stands for the time that a statement takes on a large table. It can be longer than deadlock_timeout.
	sql := fmt.Sprintf("%s; select pg_sleep(%f); %s", next.First, t.between(100, 2000).Seconds(), next.Rest)
	t.query(func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, sql)
		if pgErr, ok := errors.AsType[*pgconn.PgError](err); ok && pgErr.Code == pgerrcode.DeadlockDetected {
			t.found.add(deadlock, "%s: %s", next.Name, pgErr.Detail)
			return nil
		}
		return err
	})
}

// lockAllowance is the time in docs/limits.md for which a relay with several tables waits for locks.
const lockAllowance = 3 * time.Second

func (t *schemaTool) noteLock(began time.Time) {
	now := time.Now()
	t.lockTime.Spend(lockAllowance, began, now)
	if t.afterLock != nil {
		t.afterLock(began, t.lockTime.Left(lockAllowance, now) < 250*time.Millisecond) // with less left, a sweep skips a locked table
	}
}

// insertIntoEach gives the relay rows to mark in all outboxes, in one transaction.
func (t *schemaTool) insertIntoEach() {
	t.Helper()
	t.query(func(ctx context.Context, conn *pgx.Conn) error {
		return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
			for _, table := range t.outboxes {
				if _, err := insertEvents(ctx, tx, table, 3, `{"before": "a migration"}`); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// lockedTablePause is longer than the relay delays the marks or the backfill of a table that it has found locked.
const lockedTablePause = 3500 * time.Millisecond

// allowSweeps tells the checker which events a relay that follows the rows of several tables may leave to the sweep:
// those that are not recorded yet. The writers must pause until end has returned.
func (t *schemaTool) allowSweeps() (end func()) {
	if !t.several || !t.rows {
		return func() {}
	}
	from := t.askLSN(`select min(commit_lsn)::text from outbox_relay_checkpoints`)
	return func() {
		time.Sleep(lockedTablePause)
		t.locked = append(t.locked, gap{from, t.askLSN(`select pg_current_wal_insert_lsn()::text`)})
	}
}

func (t *schemaTool) askLSN(sql string) pglogrepl.LSN {
	t.Helper()
	lsn, err := pg.ParseLSN(ask[string](t.season, sql))
	t.must(err)
	return lsn
}

// awaitOutcomes waits until a relay with several tables has written the outcomes that waited for a locked one.
func (t *schemaTool) awaitOutcomes() {
	t.Helper()
	if !t.several {
		return
	}
	since := ask[time.Time](t.season, `select now() + $1::interval`, lockedTablePause)
	t.await("the outcomes that waited for a migration", func() bool {
		return ask[bool](t.season, `select now() > $1 and not exists (select from outbox_relay_leftovers where waiting and recorded_at < $1)`, since)
	})
}
