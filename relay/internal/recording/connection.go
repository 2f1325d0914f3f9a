package recording

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/telemetry"
)

// connection is the SQL connection of a session. The recorder owns it and uses it in its own goroutine;
// other parts send it a loan, so that no two statements of a session ever run at the same time.
type connection struct {
	db    *endpoints.Database
	loans chan loan // unbuffered: a loan that was accepted is carried out
	// working is held while the connection is in use. While it is free, the recorder has no transaction
	// open, and so no lock in Postgres: the housekeeper locks it to drop partitions.
	working  sync.Mutex
	activity *telemetry.Activity // how long the present use has taken, for Status
	rounds   atomic.Uint64       // how many uses have ended: the watch sees by it that Postgres answers
}

// loan is a piece of work that another goroutine wants done on the connection.
type loan struct {
	do   func(context.Context, *endpoints.Database) error // runs in the recorder's goroutine
	done chan error                                       // receives the result of do; buffered, since the borrower may have left
}

// serveLoan carries out a loan and reports its result.
func (c *connection) serveLoan(ctx context.Context, l loan) {
	l.done <- c.use(ctx, func() error { return l.do(ctx, c.db) })
}

// use runs do with the connection, and counts it as one answer of Postgres.
func (c *connection) use(ctx context.Context, do func() error) error {
	c.activity.Begin("recording")
	defer c.activity.End()
	c.working.Lock()
	defer c.working.Unlock()
	err := c.retryLocked(ctx, do)
	c.rounds.Add(1)
	return err
}

// retryLocked repeats do until it gets its locks. A relay with several tables doesn't wait: it leaves out the locked one.
func (c *connection) retryLocked(ctx context.Context, do func() error) error {
	if c.db.Table.Several() {
		return do()
	}
	return postgres.RetryLocked(ctx, postgres.NoLockLimit, func() error {
		err := do()
		if postgres.IsLockConflict(err) {
			// Waiting here keeps a long migration from filling Postgres's log with our timeouts.
			_ = c.db.Store.AwaitWritable(ctx) // the next attempt meets any other fault
		}
		return err
	})
}

// Do lends the connection to f, which runs in the recorder's goroutine, and returns its error. If ctx ends
// first, do returns and f may still be running: the caller must not read the results of f then. f must not
// call Do, and must be safe to repeat after a lock conflict. Safe for concurrent use.
func (r *Recorder) Do(ctx context.Context, f func(context.Context, *endpoints.Database) error) error {
	l := loan{do: f, done: make(chan error, 1)}
	select {
	case r.conn.loans <- l:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	select {
	case err := <-l.done:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// doWhenVisible lends the connection to f once the rows of the transaction xid are visible. With synchronous
// standbys the walsender sends a transaction before other sessions see it, and its rows would seem to be
// missing.
func (r *Recorder) doWhenVisible(ctx context.Context, xid uint32, f func(context.Context, *endpoints.Database) error) error {
	defer r.shared.awaitsVisibility.Store(false)
	for {
		seen := false
		err := r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
			state, err := db.Table.Now(ctx, db.SQL)
			seen = err == nil && state.Snapshot.Visible(xid)
			if !seen {
				return err
			}
			return f(ctx, db)
		})
		if err != nil || seen {
			return err
		}
		r.shared.awaitsVisibility.Store(true)
		if err := wait.For(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}

// IdleLock returns a lock that keeps the recorder idle. Its holder knows that the recorder has no lock in Postgres.
func (r *Recorder) IdleLock() sync.Locker { return &r.conn.working }

// query is Do for a function with a result. The result is the zero value after an error.
func query[T any](ctx context.Context, r *Recorder, f func(context.Context, *endpoints.Database) (T, error)) (T, error) {
	var result, zero T
	err := r.Do(ctx, func(ctx context.Context, db *endpoints.Database) (err error) {
		result, err = f(ctx, db)
		return err
	})
	if err != nil { // f may still be running
		return zero, err
	}
	return result, nil
}

// Maintain implements housekeeping.Recorder. It reports a transient error, and the job's next step tries again.
func (r *Recorder) Maintain(ctx context.Context, job string, step func(context.Context, *endpoints.Database) error) error {
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		switch err := step(ctx, db); {
		case err == nil:
			r.report.Board.Clear(problem.HousekeepingPaused, job)
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, tableset.ErrChanged):
			r.stop(err)
		case r.mustEnd(err):
			return db.ExplainSchema(ctx, err)
		default:
			r.report.Board.Raise(problem.HousekeepingPaused, job, "chore", job, "error", err)
		}
		return nil
	})
}
