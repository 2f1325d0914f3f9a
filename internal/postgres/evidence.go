package postgres

// An SQLSTATE alone establishes no cause: during a failover, a managed service can answer any statement with almost any code.
// The functions of this file provide more evidence, for code that parks or skips something, or stops the relay.

import (
	"errors"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
)

// ConfirmingAttempts is how often a failed step is repeated before its failure counts as permanent.
const ConfirmingAttempts = 3

// ConfirmFailure repeats an attempt whose error seems permanent, and returns the last result. So it returns such an error only if
// every attempt has had one. The attempt must be safe to repeat, and must not be part of a transaction.
func ConfirmFailure(seemsPermanent func(error) bool, attempt func() error) error {
	err := attempt()
	for repeats := 0; err != nil && seemsPermanent(err) && repeats < ConfirmingAttempts; repeats++ {
		err = attempt()
	}
	return err
}

// IsRaisedBy reports whether the error is Postgres's, and comes from this function of its source.
func IsRaisedBy(err error, routine string) bool {
	pgErr, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pgErr.Routine == routine
}

// IsMissingColumn reports whether Postgres points at a column in the statement that doesn't exist.
func IsMissingColumn(err error) bool {
	pgErr, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pgErr.Code == pgerrcode.UndefinedColumn && pgErr.Position > 0
}

// Names reports whether the error is Postgres's, and its message contains a name. Unlike the wording, names aren't translated.
func Names(err error, name string) bool {
	pgErr, ok := errors.AsType[*pgconn.PgError](err)
	return ok && strings.Contains(pgErr.Message, name)
}

// IsCatalogDenied reports whether a statement was denied one of Postgres's own tables, views or functions.
func IsCatalogDenied(err error) bool {
	return IsDenied(err) && IsRaisedBy(err, "aclcheck_error") && Names(err, " pg_")
}
