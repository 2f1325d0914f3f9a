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

const (
	// beginFormat takes the name of inbox_limit, the timeout in milliseconds, and the name of inbox_refuse_commit.
	// While the cursor is open, a commit fails. After a rollback it is gone, and so commitSQL fails.
	beginFormat = `begin; select %s(%d); declare inbox_guard cursor with hold for select %s()`
	commitSQL   = `close inbox_guard; commit`
)

var errTransactionEnded = errors.New("the handler must not end its transaction, or ignore the error of a query")

// runHandlerTransaction commits if work succeeds within the timeout. Work can't commit by itself.
func (p *process) runHandlerTransaction(ctx context.Context, work func(context.Context, pgx.Tx) error) error {
	options := pgx.TxOptions{CommitQuery: commitSQL,
		BeginQuery: fmt.Sprintf(beginFormat, p.qualify("inbox_limit"), p.timeout().Milliseconds(), p.qualify("inbox_refuse_commit"))}
	isCommitting := false
	err := p.runTransaction(ctx, p.timeout(), options, func(ctx context.Context, tx pgx.Tx) error {
		defer p.watchOverdue()()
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
func (p *process) watchOverdue() (stop func()) {
	reported := make(chan struct{})
	timer := time.AfterFunc(p.timeout()+time.Second, func() {
		defer close(reported)
		p.log.Error("the handler still runs after its timeout, and this process handles no other event: it must return when its context ends")
		p.results <- p.core.Overdue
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
	defer guard.hasEnded.Store(true)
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
	// hasEnded is true after the handler has returned. The connection may then belong to somebody else.
	hasEnded atomic.Bool
}

// closeIfEnded has pgx refuse all later statements, if Postgres is no longer in the transaction.
func (g *transactionGuard) closeIfEnded(ctx context.Context) {
	if !g.hasEnded.Load() && g.outer.Conn().PgConn().TxStatus() == 'I' {
		_ = g.outer.Rollback(ctx) // pgx closes the transaction even if this fails
	}
}

// handlerTx is the transaction, or a savepoint in it, as a handler gets it.
type handlerTx struct {
	pgx.Tx
	guard       *transactionGuard
	isSavepoint bool
}

// Commit fails, except for a savepoint. That of the embedded transaction would close the cursor.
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
