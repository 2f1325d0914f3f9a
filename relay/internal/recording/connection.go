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

// connection is a session's SQL connection, which only the recorder's goroutine uses. Other goroutines send it functions to run
// (see loan), so two statements never run on it at the same time.
type connection struct {
	db *endpoints.Database
	// loans is unbuffered, so a function that was sent successfully always runs.
	loans chan loan
	// working is held while the connection is in use. While it is free, the recorder has no transaction
	// open, and so no lock in Postgres: the housekeeper locks it to drop partitions.
	working sync.Mutex
	// activity tells Status how long the current use of the connection has taken.
	activity *telemetry.Activity
	// rounds counts the completed uses. While it grows, Postgres is answering.
	rounds atomic.Uint64
}

// loan is a piece of work that another goroutine wants done on the connection.
type loan struct {
	// do runs in the recorder's goroutine.
	do func(context.Context, *endpoints.Database) error
	// done receives the result of do. It is buffered, since the sender may have stopped waiting.
	done chan error
}

// serveLoan carries out a loan and reports its result.
func (c *connection) serveLoan(ctx context.Context, l loan) {
	l.done <- c.use(ctx, func() error { return l.do(ctx, c.db) })
}

// use runs do with exclusive use of the connection, and updates activity and rounds.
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
			// Ignore its error: the next attempt reports any lasting one.
			_ = c.db.Store.AwaitWritable(ctx)
		}
		return err
	})
}

// Do runs f on the recorder's connection, in the recorder's goroutine, and returns its error. If ctx ends first, f may still be
// running when Do returns, and the caller must not read its results. f must not call Do, and must be safe to repeat after a
// lock conflict. Safe for concurrent use.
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
	// After an error, f may still be running, so its result must not be read.
	if err != nil {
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
