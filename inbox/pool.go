package inbox

// This file runs the inbox's SQL on a pool of pgx.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// poolDatabase is the database of a consumer that has DB.
type poolDatabase struct{ consumer *Consumer }

// acquire takes a connection from the pool. That wait has a timeout of its own, so that a busy pool doesn't use up a handler's time.
func (d poolDatabase) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	timeout := d.consumer.timeout()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := d.consumer.DB.Acquire(ctx)
	if !errors.Is(err, context.DeadlineExceeded) {
		return conn, err
	}
	if pool := d.consumer.DB.Stat(); pool.ConstructingConns() == 0 {
		return nil, fmt.Errorf("all %d connections of the pool were in use for %s: raise pool_max_conns", pool.MaxConns(), timeout)
	}
	return nil, fmt.Errorf("connect to Postgres: %w", err)
}

func (d poolDatabase) call(ctx context.Context, c call) error {
	conn, err := d.acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	ctx, cancel := context.WithTimeout(ctx, d.consumer.timeout())
	defer cancel()
	return d.callOn(ctx, conn, c)
}

// querier is a connection or a transaction.
type querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
}

func (d poolDatabase) callOn(ctx context.Context, db querier, c call) error {
	rows, err := db.Query(ctx, d.formatCall(c), c.args...)
	if err == nil {
		err = c.readRows(rows)
	}
	return d.consumer.explain(err)
}

func (d poolDatabase) formatCall(c call) string {
	placeholders := make([]string, len(c.args))
	for i := range placeholders {
		placeholders[i] = fmt.Sprint("$", i+1)
	}
	return "select * from " + d.consumer.qualify(c.function) + "(" + strings.Join(placeholders, ", ") + ")"
}

// readRows sets the call's result, and closes the rows.
func (c call) readRows(rows pgx.Rows) (err error) {
	if claims, hasRows := c.result.(*[]claim); hasRows {
		*claims, err = pgx.CollectRows(rows, pgx.RowToStructByNameLax[claim])
		return err
	}
	_, err = pgx.ForEachRow(rows, []any{c.result}, func() error { return nil })
	return err
}

// newOpening returns the statements that begin a transaction. They take one round trip together.
func (d poolDatabase) newOpening(timeout time.Duration, options pgx.TxOptions) *pgx.Batch {
	opening := &pgx.Batch{}
	opening.BeginTx(options)
	opening.Queue(`select `+d.consumer.qualify("inbox_limit")+`($1)`, timeout.Milliseconds())
	return opening
}

// runTransaction commits if the opening and then work succeed within the timeout.
func (d poolDatabase) runTransaction(ctx context.Context, timeout time.Duration, opening *pgx.Batch, work func(context.Context, poolTx) error) error {
	conn, err := d.acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	opened := conn.SendBatch(ctx, opening)
	tx := opened.Tx()
	defer func() { _ = tx.Rollback(ctx) }() // if that fails, pgx closes the connection
	if err := opened.Close(); err != nil {
		return d.consumer.explain(err)
	}
	if err := work(ctx, poolTx{database: d, tx: tx}); err != nil {
		return err
	}
	return tx.Commit(ctx)
}

func (d poolDatabase) runOwnTransaction(ctx context.Context, timeout time.Duration, work func(context.Context, caller) error) error {
	opening := d.newOpening(timeout, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
	return d.runTransaction(ctx, timeout, opening, func(ctx context.Context, tx poolTx) error { return work(ctx, tx) })
}

// While the cursor is open, a commit fails. After a rollback the cursor is gone, and so closing it fails.
func (d poolDatabase) runHandlerTransaction(ctx context.Context, first call, work func(context.Context, handlerCaller) error) error {
	opening := d.newOpening(d.consumer.timeout(), pgx.TxOptions{CommitQuery: `close inbox_guard; commit`})
	opening.Queue(`declare inbox_guard cursor with hold for select ` + d.consumer.qualify("inbox_refuse_commit") + `()`)
	opening.Queue(d.formatCall(first), first.args...).Query(first.readRows)
	isCommitting := false
	err := d.runTransaction(ctx, d.consumer.timeout(), opening, func(ctx context.Context, tx poolTx) error {
		err := work(ctx, tx)
		isCommitting = err == nil
		return err
	})
	if isCommitting && hasCode(err, codeInvalidCursorName, codeInFailedTransaction) || errors.Is(err, pgx.ErrTxClosed) {
		return fmt.Errorf("%w: %w", errTransactionEnded, err)
	}
	return err
}

// poolTx is a transaction of a poolDatabase.
type poolTx struct {
	database poolDatabase
	tx       pgx.Tx
}

func (t poolTx) call(ctx context.Context, c call) error { return t.database.callOn(ctx, t.tx, c) }

func (t poolTx) callHandler(ctx context.Context, events []Event) error {
	consumer := t.database.consumer
	guard := &transactionGuard{outer: t.tx}
	defer guard.hasReturned.Store(true)
	guarded := handlerTx{Tx: t.tx, guard: guard}
	if consumer.DoBatch != nil {
		return consumer.DoBatch(ctx, guarded, events)
	}
	for _, e := range events {
		if err := consumer.Do(ctx, guarded, e); err != nil {
			return err
		}
		if t.tx.Conn().PgConn().TxStatus() == 'I' {
			return errTransactionEnded
		}
	}
	return nil
}
