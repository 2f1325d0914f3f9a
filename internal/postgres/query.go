package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Queryer is a connection, a transaction, or one item's share of a connection in ReadEach.
type Queryer interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}

// Value returns the only value of a query.
func Value[T any](ctx context.Context, on Queryer, sql string, args ...any) (value T, err error) {
	err = on.QueryRow(ctx, sql, args...).Scan(&value)
	return value, err
}

// Each runs the statements, each in a transaction of its own.
func Each(ctx context.Context, conn *pgx.Conn, statements ...string) error {
	for _, sql := range statements {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return fmt.Errorf("%s: %w", sql, err)
		}
	}
	return nil
}

// MayBeAmong returns a condition that is false only if a query doesn't return the value. It spares most rows of a statement a lookup
// in a table that is usually almost empty. Postgres hashes the query's rows once. If these are many, the condition is always true.
func MayBeAmong(value, query string) string {
	const many = 1000
	return fmt.Sprintf(`((select count(*) = %[3]d from (%[2]s limit %[3]d) as few) or %[1]s in (%[2]s limit %[3]d))`, value, query, many)
}
