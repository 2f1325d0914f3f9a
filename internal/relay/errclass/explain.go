package errclass

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// WithGrantHint extends a "permission denied" error with a hint on how to grant the relay's standard privileges.
//
// If the error was raised inside an SQL function, the hint names that function instead. It may be an application's trigger,
// which can need other privileges.
func WithGrantHint(err error) error {
	var connect *pgconn.ConnectError
	if postgres.IsCatalogDenied(err) && !errors.As(err, &connect) {
		return fmt.Errorf("%w: %s", err, fault.GrantCatalog)
	}
	var pgErr *pgconn.PgError
	if errors.As(err, &pgErr) && pgErr.Where != "" {
		return fmt.Errorf("%w, in %s", err, raisedIn(pgErr))
	}
	// Add no hint to a failure to connect: ExplainConnect has already added one.
	// A walsender needs no grants: it has this code for a file that it can't open.
	if postgres.LacksGrant(err) && !errors.As(err, &connect) && !Of(err).Is(WalsenderFailed) {
		return fmt.Errorf("%w: as the table's owner, run `outbox-relay migrate --grant-relay ROLE` with the same variables, or grant the privileges in deploy/postgres/roles.sql", err)
	}
	return err
}

// RefusingTable reports whether err says that Postgres refuses to change rows, and in which table. The name is empty if the
// relay has only one table, or if the error doesn't name one.
func RefusingTable(err error) (table string, refused bool) {
	var of *checkpoint.TableError
	if errors.As(err, &of) {
		table = of.Table
	}
	return table, Of(err).Is(RowsRefused)
}

// Summarize returns Postgres's message for an error in one line, with the function that raised it. It omits details that can
// quote the whole row, to keep payloads out of logs.
func Summarize(err error) string {
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) {
		return err.Error()
	}
	text := fmt.Sprintf("%s (SQLSTATE %s)", quote.Cut(pgErr.Message), pgErr.Code)
	if pgErr.Routine == "exec_stmt_raise" || pgerrcode.IsDataException(pgErr.Code) {
		text = quote.PostgresSays + text
	}
	if pgErr.Detail != "" && (pgErr.Code == pgerrcode.ForeignKeyViolation || pgErr.Code == pgerrcode.RaiseException) {
		text += ": " + quote.Cut(pgErr.Detail)
	}
	if pgErr.Where != "" {
		text += ", in " + raisedIn(pgErr)
	}
	return fault.AddHint(text, err)
}

// raisedIn returns the innermost function or statement that raised the error. If the relay's search_path caused the error,
// raisedIn appends a remedy.
func raisedIn(pgErr *pgconn.PgError) string {
	where, _, _ := strings.Cut(pgErr.Where, "\n")
	// The innermost context of a lock conflict is a row. The outermost is the trigger that needs it.
	if postgres.IsLockConflict(pgErr) {
		where = pgErr.Where[strings.LastIndex(pgErr.Where, "\n")+1:]
	}
	if remedy := postgres.ExplainPinnedPath(pgErr); remedy != "" {
		where += "; " + remedy
	}
	return where
}

// ErrUnchanged says that a write to a row raised no error, but didn't change the row.
var ErrUnchanged = errors.New("the write to the row had no effect: a trigger or policy of the table ignores or reverts it")
