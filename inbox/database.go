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

// runTransaction commits if work succeeds within the timeout. The options have the statements that begin and commit.
func (c *Consumer) runTransaction(ctx context.Context, timeout time.Duration, options pgx.TxOptions, work func(context.Context, pgx.Tx) error) error {
	conn, err := c.acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	tx, err := conn.BeginTx(ctx, options)
	if err != nil {
		return c.explain(err)
	}
	defer func() { _ = tx.Rollback(ctx) }() // if that fails, pgx closes the connection
	if err := work(ctx, tx); err != nil {
		return err
	}
	return tx.Commit(ctx)
}

// runOwnTransaction is runTransaction for work that calls no handler. Each of its statements sees what others have committed.
func (c *Consumer) runOwnTransaction(ctx context.Context, timeout time.Duration, work func(context.Context, pgx.Tx) error) error {
	begin := fmt.Sprintf(`begin isolation level read committed; select %s(%d)`, c.qualify("inbox_limit"), timeout.Milliseconds())
	return c.runTransaction(ctx, timeout, pgx.TxOptions{BeginQuery: begin}, work)
}
