package recording

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
)

// connection is a session's SQL connection, which only the recorder's goroutine uses. Other goroutines send it functions to run
// (see loan), so two statements never run on it at the same time.
type connection struct {
	db *endpoints.Database
	// loans carries the functions that other goroutines want to run. It is unbuffered, so a function that was sent always runs.
	loans chan loan
	// probes carries the functions of Recorder.Probe. They also run while another use of the connection waits for a lock.
	probes chan loan
	// lockWait has the evidence that the connection waits for a lock.
	lockWait lockWait
	// working is locked while the connection is in use. Between uses, the connection has no open transaction, and so holds no
	// locks in Postgres. The housekeeper takes this mutex to drop partitions undisturbed.
	working sync.Mutex
	// activity shows how long the current use of the connection has taken, for the relay's status report.
	activity *telemetry.Activity
	// rounds counts the completed uses of the connection. A growing count shows that Postgres is answering.
	rounds atomic.Uint64
}

// loan is a piece of work that another goroutine wants done on the connection.
type loan struct {
	// do is the function to run. The recorder's goroutine calls it.
	do func(context.Context, *endpoints.Database) error
	// done receives the error that do returns. It is buffered, so that the recorder doesn't block if the requesting goroutine has given up.
	done chan error
}

// serveLoan runs another goroutine's function on the connection, and sends the result back.
func (c *connection) serveLoan(ctx context.Context, l loan) {
	l.done <- c.use(ctx, func() error { return l.do(ctx, c.db) })
}

// use calls the function with exclusive use of the connection. It also times and counts the call, so that other goroutines can
// see whether Postgres is answering.
func (c *connection) use(ctx context.Context, do func() error) error {
	c.activity.Begin("recording")
	defer c.activity.End()
	c.working.Lock()
	defer c.working.Unlock()
	err := c.retryLocked(ctx, do)
	c.rounds.Add(1)
	return err
}

// Do runs f on the recorder's connection, in the recorder's goroutine, and returns f's error. Safe for concurrent use.
//
// f must not call Do, and must be safe to repeat after a lock conflict. If ctx ends, Do can return while f is still running.
// The caller must then not read any variable that f writes.
func (r *Recorder) Do(ctx context.Context, f func(context.Context, *endpoints.Database) error) error {
	return sendLoan(ctx, r.conn.loans, f)
}

// Probe is Do for a function that changes no table, and doesn't depend on a table's lock. It runs even while the recorder waits for a lock.
func (r *Recorder) Probe(ctx context.Context, f func(context.Context, *endpoints.Database) error) error {
	return sendLoan(ctx, r.conn.probes, f)
}

// sendLoan passes f to the recorder's goroutine, and waits for its result.
func sendLoan(ctx context.Context, queue chan<- loan, f func(context.Context, *endpoints.Database) error) error {
	l := loan{do: f, done: make(chan error, 1)}
	select {
	case queue <- l:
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

// IdleLock returns a mutex that pauses the recorder. While the caller holds this mutex, the recorder runs no statement and
// holds no locks in Postgres.
func (r *Recorder) IdleLock() sync.Locker { return &r.conn.working }

// query works like Recorder.Do, for a function that returns a result. After an error, the result is the zero value.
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

// Maintain runs a housekeeping job's function on the recorder's connection. An error that concerns only this job is reported
// instead of returned, and the job tries again at its next run. It implements housekeeping.Recorder.
func (r *Recorder) Maintain(ctx context.Context, job string, step func(context.Context, *endpoints.Database) error) error {
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		err := step(ctx, db)
		switch {
		case err == nil:
			r.report.Board.Clear(problem.HousekeepingPaused, job)
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		}
		switch err = db.ExplainSchema(ctx, err); {
		case errors.Is(err, tableset.ErrChanged):
			r.rounds.stop(err)
		case r.failsAlone(err):
			r.report.Board.Raise(problem.HousekeepingPaused, job, "chore", job, "error", errclass.WithGrantHint(err))
		default:
			return err
		}
		return nil
	})
}

// failsAlone reports whether the session can go on after a periodic job's error. That includes any refusal by Postgres, unless a
// check has found that the outbox itself is unusable. Only the recorder's goroutine may call it.
func (r *Recorder) failsAlone(err error) bool {
	return !r.mustEnd(err) || errclass.IsUnexpected(err) && !r.conn.db.SQL.IsClosed()
}
