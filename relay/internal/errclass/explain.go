package errclass

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/postgres"
)

// WithGrantHint adds the remedy if Postgres says that the role lacks a privilege. If the error was raised inside a
// function, it names that function instead: the privilege may be one that a trigger of the application needs,
// and the relay's grants don't cover it.
func WithGrantHint(err error) error {
	var pgErr *pgconn.PgError
	if errors.As(err, &pgErr) && pgErr.Where != "" {
		return fmt.Errorf("%w, in %s", err, raisedIn(pgErr))
	}
	var connect *pgconn.ConnectError
	if Of(err).Is(PermissionDenied) && !errors.As(err, &connect) { // ExplainConnect has said it
		return fmt.Errorf("%w: as the table's owner, run `outbox-relay migrate --grant-relay ROLE` with the same variables, or grant the privileges in deploy/postgres/roles.sql", err)
	}
	return err
}

// RefusingTable returns the table whose rows Postgres refuses to change; refused is false if err says something else. With one table,
// and where nothing tells which one it was, the name stands for all.
func RefusingTable(err error) (table string, refused bool) {
	var of *checkpoint.TableError
	if errors.As(err, &of) {
		table = of.Table
	}
	return table, Of(err).Is(RowsRefused)
}

// Summarize returns Postgres's message for an error in one line, with the function that raised it. It leaves out details
// that can have the whole row, and so the payload.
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
	return text
}

// raisedIn returns the innermost function or statement in which the error was raised, and the remedy if our search_path is the cause.
func raisedIn(pgErr *pgconn.PgError) string {
	where, _, _ := strings.Cut(pgErr.Where, "\n")
	if remedy := postgres.ExplainPinnedPath(pgErr); remedy != "" {
		where += "; " + remedy
	}
	return where
}

// ErrUnchanged is the reason for a leftover whose write no error has refused.
var ErrUnchanged = errors.New("the write to the row had no effect: a trigger or policy of the table ignores or reverts it")
