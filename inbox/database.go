package inbox

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// formatCall returns the call of one of the inbox's functions, with so many parameters.
func (c *Consumer) formatCall(function string, parameters int) string {
	placeholders := make([]string, parameters)
	for i := range placeholders {
		placeholders[i] = fmt.Sprint("$", i+1)
	}
	return c.qualify(function) + "(" + strings.Join(placeholders, ", ") + ")"
}

// acquire takes a connection from the pool. That wait has a timeout of its own, so that a busy pool doesn't use up a handler's time.
func (c *Consumer) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout())
	defer cancel()
	conn, err := c.DB.Acquire(ctx)
	if !errors.Is(err, context.DeadlineExceeded) {
		return conn, err
	}
	if pool := c.DB.Stat(); pool.ConstructingConns() == 0 {
		return nil, fmt.Errorf("all %d connections of the pool were in use for %s: raise pool_max_conns", pool.MaxConns(), c.timeout())
	}
	return nil, fmt.Errorf("connect to Postgres: %w", err)
}

// querier is a connection or a transaction.
type querier interface {
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// callFunction calls one of the inbox's functions, and scans its result. A nil result is ignored.
func (c *Consumer) callFunction(ctx context.Context, db querier, result any, function string, args ...any) error {
	return c.explain(db.QueryRow(ctx, `select `+c.formatCall(function, len(args)), args...).Scan(result))
}

// queryRow is like callFunction, outside a transaction.
func (c *Consumer) queryRow(ctx context.Context, result any, function string, args ...any) error {
	conn, err := c.acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	ctx, cancel := context.WithTimeout(ctx, c.timeout())
	defer cancel()
	return c.callFunction(ctx, conn, result, function, args...)
}

// transaction describes one of the inbox's transactions.
type transaction struct {
	timeout time.Duration
	// opening begins the transaction. Its statements take one round trip together.
	opening *pgx.Batch
}

func (c *Consumer) newTransaction(timeout time.Duration, options pgx.TxOptions) transaction {
	opening := &pgx.Batch{}
	opening.BeginTx(options)
	opening.Queue(`select `+c.formatCall("inbox_limit", 1), timeout.Milliseconds())
	return transaction{timeout: timeout, opening: opening}
}

// runTransaction commits if the opening and then work succeed within the timeout.
func (c *Consumer) runTransaction(ctx context.Context, t transaction, work func(context.Context, pgx.Tx) error) error {
	conn, err := c.acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	opened := conn.SendBatch(ctx, t.opening)
	tx := opened.Tx()
	defer func() { _ = tx.Rollback(ctx) }() // if that fails, pgx closes the connection
	if err := opened.Close(); err != nil {
		return c.explain(err)
	}
	if err := work(ctx, tx); err != nil {
		return err
	}
	return tx.Commit(ctx)
}

// runOwnTransaction is runTransaction for work that calls no handler. Each of its statements sees what others have committed.
func (c *Consumer) runOwnTransaction(ctx context.Context, timeout time.Duration, work func(context.Context, pgx.Tx) error) error {
	return c.runTransaction(ctx, c.newTransaction(timeout, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}), work)
}
