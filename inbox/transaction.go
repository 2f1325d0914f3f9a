package inbox

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

var errTransactionEnded = errors.New("the handler must not end its transaction, or ignore the error of a query")

// newHandlerTransaction returns a transaction that a handler can't commit. While the cursor is open, a commit fails. After a rollback the
// cursor is gone, and so closing it fails.
func (c *Consumer) newHandlerTransaction() transaction {
	t := c.newTransaction(c.timeout(), pgx.TxOptions{CommitQuery: `close inbox_guard; commit`})
	t.opening.Queue(`declare inbox_guard cursor with hold for select ` + c.formatCall("inbox_refuse_commit", 0))
	return t
}

// runHandlerTransaction is runTransaction for the result of newHandlerTransaction.
func (p *process) runHandlerTransaction(ctx context.Context, job uint64, t transaction, work func(context.Context, pgx.Tx) error) error {
	isCommitting := false
	err := p.runTransaction(ctx, t, func(ctx context.Context, tx pgx.Tx) error {
		defer p.watchOverdue(job)()
		err := work(ctx, tx)
		isCommitting = err == nil
		return err
	})
	if isCommitting && hasCode(err, codeInvalidCursorName, codeInFailedTransaction) || errors.Is(err, pgx.ErrTxClosed) {
		return fmt.Errorf("%w: %w", errTransactionEnded, err)
	}
	return err
}

// watchOverdue tells the core if work outlasts its timeout. The work must call stop when it ends.
func (p *process) watchOverdue(job uint64) (stop func()) {
	reported := make(chan struct{})
	timer := time.AfterFunc(p.timeout()+time.Second, func() {
		defer close(reported)
		p.log.Error("the handler still runs after its timeout, and later events wait for it: it must return when its context ends")
		p.results <- func() { p.core.Overdue(job) }
	})
	return func() {
		if !timer.Stop() {
			<-reported // the core must get this report before the result of the work
		}
	}
}

// callHandler passes the events to the handler, in the transaction that has claimed them.
func (c *Consumer) callHandler(ctx context.Context, tx pgx.Tx, events []Event) (err error) {
	defer recoverPanic(&err)
	guard := &transactionGuard{outer: tx}
	defer guard.hasReturned.Store(true)
	guarded := handlerTx{Tx: tx, guard: guard}
	if c.DoBatch != nil && len(events) > 0 {
		return c.DoBatch(ctx, guarded, events)
	}
	for _, e := range events {
		if err := c.Do(ctx, guarded, e); err != nil {
			return err
		}
		if tx.Conn().PgConn().TxStatus() == 'I' {
			return errTransactionEnded
		}
	}
	return nil
}

// recoverPanic turns a panic of the user's code into an error. Defer it.
func recoverPanic(err *error) {
	if value := recover(); value != nil {
		*err = fmt.Errorf("panic: %v\n%s", value, debug.Stack())
	}
}

// transactionGuard notices that a handler's own statement has ended the transaction. Each later statement would commit by itself.
type transactionGuard struct {
	outer pgx.Tx
	// hasReturned is true after the handler has returned. The connection may then belong to somebody else.
	hasReturned atomic.Bool
}

// closeIfEnded has pgx refuse all later statements, if Postgres is no longer in the transaction.
func (g *transactionGuard) closeIfEnded(ctx context.Context) {
	if !g.hasReturned.Load() && g.outer.Conn().PgConn().TxStatus() == 'I' {
		_ = g.outer.Rollback(ctx) // pgx closes the transaction even if this fails
	}
}

// handlerTx is the transaction, or a savepoint in it, as a handler gets it.
type handlerTx struct {
	pgx.Tx
	guard       *transactionGuard
	isSavepoint bool
}

// Commit fails, except for a savepoint. The embedded transaction's Commit would close the cursor, and really commit.
func (t handlerTx) Commit(ctx context.Context) error {
	if t.isSavepoint {
		return t.Tx.Commit(ctx)
	}
	return errors.New("the handler must not commit: use its transaction as it is, or a savepoint")
}

func (t handlerTx) Begin(ctx context.Context) (pgx.Tx, error) {
	savepoint, err := t.Tx.Begin(ctx)
	if err != nil {
		return nil, err
	}
	return handlerTx{Tx: savepoint, guard: t.guard, isSavepoint: true}, nil
}

func (t handlerTx) Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error) {
	t.guard.closeIfEnded(ctx)
	return t.Tx.Exec(ctx, sql, args...)
}

func (t handlerTx) Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error) {
	t.guard.closeIfEnded(ctx)
	return t.Tx.Query(ctx, sql, args...)
}

func (t handlerTx) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	t.guard.closeIfEnded(ctx)
	return t.Tx.QueryRow(ctx, sql, args...)
}

func (t handlerTx) SendBatch(ctx context.Context, batch *pgx.Batch) pgx.BatchResults {
	t.guard.closeIfEnded(ctx)
	return t.Tx.SendBatch(ctx, batch)
}

func (t handlerTx) CopyFrom(ctx context.Context, table pgx.Identifier, columns []string, rows pgx.CopyFromSource) (int64, error) {
	t.guard.closeIfEnded(ctx)
	return t.Tx.CopyFrom(ctx, table, columns, rows)
}
