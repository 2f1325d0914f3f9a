package inbox

import (
	"errors"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/inbox/internal/core"
)

// fatalError is an error that waiting won't end.
type fatalError struct{ error }

func (e fatalError) Unwrap() error { return e.error }

// classifyFailure says how an attempt has ended.
func classifyFailure(a attempt) core.Failure {
	err := a.err
	switch {
	case err == nil:
		return core.None
	case hasCode(err, codeUnlinked):
		return core.Unlinked
	case errors.Is(err, ErrMalformed), hasCode(err, codeUnusableID, codeSetAside):
		return core.Malformed
	case isRejection(err):
		return core.Rejected
	case !a.hasReachedHandler:
		return core.Unreached
	}
	return core.Transient
}

// rejectionCodes matches the SQLSTATEs of invalid data, of violated constraints, and of values that are too large.
var rejectionCodes = regexp.MustCompile(`^(22|23|54)`)

// isRejection reports whether Postgres or pgx has refused a value, as opposed to Postgres being down, locked or not yet migrated.
func isRejection(err error) bool {
	pgErr, isFromPostgres := errors.AsType[postgresError](err)
	// pgx itself refuses a number that is too large for its column, and has no error type for that. In a COPY, Postgres quotes that error.
	if !isFromPostgres || pgErr.SQLState() == codeQueryCanceled {
		return strings.Contains(err.Error(), "unable to encode") && !strings.Contains(err.Error(), "cannot find encode plan")
	}
	routine, constraint := readDetails(pgErr)
	if routine == "pq_getmsgend" { // the text of the statement has a NUL
		return true
	}
	code := pgErr.SQLState()
	lacksPartition := code == codeCheckViolation && constraint == ""
	return rejectionCodes.MatchString(code) && !lacksPartition && code != codeSequenceExhausted
}

// readDetails returns the function of Postgres that has raised the error, and the name of any violated constraint.
func readDetails(err postgresError) (routine, constraint string) {
	switch err := err.(type) { //nolint:errorlint // err is unwrapped already
	case *pgconn.PgError:
		return err.Routine, err.ConstraintName
	case interface{ Get(field byte) string }: // lib/pq
		return err.Get('R'), err.Get('n')
	}
	return "", ""
}
