package postgres

// This file lets reads of many tables share their round trips, while each is written as if it were alone. It is for the
// relay's frequent reads, whose statements stay prepared. ReadEach is for queries that run once.

import (
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/jackc/pgx/v5"
)

// Send runs a batch, and returns once the batch's callbacks have run.
type Send func(*pgx.Batch) error

// SendAlone returns a Send that gives each batch its own round trip.
func SendAlone(ctx context.Context, conn *pgx.Conn) Send {
	return func(batch *pgx.Batch) error { return conn.SendBatch(ctx, batch).Close() }
}

// ReadTogether calls read for each item, and merges the batches that these calls send: all first batches share a round trip, then
// all second ones, and so on. A batch still fails alone, and its locks and local settings end with it. It must not write.
//
// The calls are coroutines, which take turns in the order of the items. So they may share variables, and use the connection
// directly. The connection must be outside a transaction.
func ReadTogether[T any](ctx context.Context, conn *pgx.Conn, items []T, read func(T, Send)) {
	readTogether(ctx, conn, items, read, func(error) bool { return false })
}

// ErrNotSent is the result of a batch that ReadUntilLocked has left out.
var ErrNotSent = errors.New("not sent, since another read has met a lock")

// ReadUntilLocked is ReadTogether, but after a lock conflict the remaining batches of that round get ErrNotSent. Otherwise each
// locked table would cost one lock_timeout.
func ReadUntilLocked[T any](ctx context.Context, conn *pgx.Conn, items []T, read func(T, Send)) {
	readTogether(ctx, conn, items, read, IsLockConflict)
}

func readTogether[T any](ctx context.Context, conn *pgx.Conn, items []T, read func(T, Send), endsRound func(error) bool) {
	if len(items) == 1 {
		read(items[0], SendAlone(ctx, conn))
		return
	}
	calls := make([]*batchCall, len(items))
	for i, item := range items {
		call := &batchCall{}
		// Each coroutine runs to its end, so it needs no stop.
		call.resume, _ = iter.Pull(func(yield func(*pgx.Batch) bool) {
			read(item, func(batch *pgx.Batch) error {
				yield(batch)
				return call.err
			})
		})
		calls[i] = call
	}
	for len(calls) > 0 {
		for _, call := range calls {
			call.batch, _ = call.resume()
			call.err = nil
		}
		calls = slices.DeleteFunc(calls, func(call *batchCall) bool { return call.batch == nil })
		sendBatches(ctx, conn, calls, endsRound)
	}
}

// batchCall is the state of one call of ReadTogether's function.
type batchCall struct {
	// resume lets the call continue until it sends a batch or returns.
	resume func() (*pgx.Batch, bool)
	// batch is the batch that the call waits for, or nil if the call has returned.
	batch *pgx.Batch
	// err is the result of that batch.
	err error
}

// maxMerged limits the batches in one round trip. Preparing their statements locks all of their tables at once. See also maxBatchBytes.
const maxMerged = 100

// sendBatches runs the batch of each call, and sets its result.
//
// After an error, pgx prepares every statement of that round trip again. So the next round trips begin small. Otherwise the work
// would grow with the square of the number of failing tables.
func sendBatches(ctx context.Context, conn *pgx.Conn, calls []*batchCall, endsRound func(error) bool) {
	waiting := slices.Clone(calls)
	limit := maxMerged
	for len(waiting) > 0 {
		done, failed, err := sendMerged(ctx, conn, waiting[:min(limit, len(waiting))])
		limit = min(8*limit, maxMerged)
		if err != nil {
			waiting[failed].err = err
			waiting = slices.Delete(waiting, failed, failed+1)
			limit = 1
		}
		waiting = waiting[done:]
		if endsRound(err) {
			for _, call := range waiting {
				call.err = ErrNotSent
			}
			return
		}
	}
}

// sendMerged runs the calls' batches in one round trip, and returns how many of them, from the front, have succeeded. An error
// belongs to calls[failed]. No callback of the remaining calls has run.
func sendMerged(ctx context.Context, conn *pgx.Conn, calls []*batchCall) (done, failed int, err error) {
	if len(calls) == 1 {
		if err := conn.SendBatch(ctx, calls[0].batch).Close(); err != nil {
			return 0, 0, err
		}
		return 1, 0, nil
	}
	var merged pgx.Batch
	// owners has the index of the call for each statement in the merged batch.
	var owners []int
	current := 0
	queue := func(owner int, sql string, args ...any) *pgx.QueuedQuery {
		owners = append(owners, owner)
		return merged.Queue(sql, args...)
	}
	queue(0, "begin read only")
	queue(0, "savepoint unlocked")
	for i, call := range calls {
		if i > 0 {
			// This releases the previous table, so that a migration of both tables can't deadlock with us.
			queue(i, "rollback to unlocked").Fn = func(results pgx.BatchResults) error {
				current = i
				_, err := results.Exec()
				return err
			}
		}
		for _, q := range call.batch.QueuedQueries {
			queue(i, q.SQL, q.Arguments...).Fn = q.Fn
		}
	}
	queue(len(calls)-1, "commit")
	err = conn.SendBatch(ctx, &merged).Close()
	if err == nil {
		return len(calls), 0, nil
	}
	endFailedTransaction(ctx, conn)
	// pgx prepares all new statements before it runs any.
	var unprepared pgx.ErrPreprocessingBatch
	if errors.As(err, &unprepared) {
		statement := slices.IndexFunc(merged.QueuedQueries, func(q *pgx.QueuedQuery) bool { return q.SQL == unprepared.SQL() })
		return 0, owners[max(statement, 0)], err
	}
	return current, current, err
}

// endFailedTransaction leaves the connection outside a transaction, or else closed.
func endFailedTransaction(ctx context.Context, conn *pgx.Conn) {
	const idle = 'I'
	if conn.PgConn().TxStatus() != idle && conn.PgConn().Exec(ctx, "rollback").Close() != nil {
		_ = conn.Close(ctx)
	}
}
