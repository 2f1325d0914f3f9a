// Package postgres is what every package that talks to Postgres writes and reads alike: names
// in SQL, SQLSTATEs, LSNs, settings of the server, marks in WAL, and the list of the relay's own tables.
package postgres

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
)

// Quote quotes a name for SQL: that of one thing, or of one behind its schema.
func Quote(parts ...string) string { return pgx.Identifier(parts).Sanitize() }

// TimeLiteral returns a time as an SQL constant.
func TimeLiteral(t time.Time) string {
	return quote.Literal(t.UTC().Format(time.RFC3339Nano)) + "::timestamptz"
}

// HasCode reports whether the error is Postgres's, with one of these SQLSTATEs.
func HasCode(err error, codes ...string) bool {
	var pgErr *pgconn.PgError
	return errors.As(err, &pgErr) && slices.Contains(codes, pgErr.Code)
}

// IsDenied reports whether Postgres says that the role lacks a privilege.
func IsDenied(err error) bool { return HasCode(err, pgerrcode.InsufficientPrivilege) }

// LacksGrant reports whether a GRANT is the likely remedy. Postgres also denies what a setting forbids, and then names the remedy
// in its HINT.
func LacksGrant(err error) bool { return IsDenied(err) && fault.Hint(err) == "" }

// IsInvalidValue reports whether Postgres refuses a value, such as an id that doesn't fit its column's type or encoding.
func IsInvalidValue(err error) bool {
	pgErr, ok := errors.AsType[*pgconn.PgError](err)
	return ok && InClass(pgErr.Code, pgerrcode.DataException)
}

// InClass reports whether an SQLSTATE is of the class of one of others: its first two
// characters. Postgres and applications add codes to a class.
func InClass(code string, others ...string) bool {
	return slices.ContainsFunc(others, func(other string) bool { return len(code) == 5 && code[:2] == other[:2] })
}

// NoTransactionTimeout disables transaction_timeout for the session. Work on a large table takes as long as it does,
// and a walsender has a transaction open for each one that it decodes, also while NATS is down
// (ReorderBufferProcessTXN in src/backend/replication/logical/reorderbuffer.c). It can't be one of the settings at
// the start of a session, since Postgres 15 and 16 don't know it and would refuse the connection.
func NoTransactionTimeout(ctx context.Context, conn *pgconn.PgConn) error {
	return Set(ctx, conn, map[string]string{"transaction_timeout": "0"})
}
