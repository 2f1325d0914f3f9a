package inbox

// This file keeps a handler from ending a transaction of pgx.

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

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
