package inbox

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

//go:embed inbox.sql
var installSQL string

// sqlVersion is the oldest version of inbox.sql that this package works with.
const sqlVersion = 2

// setSchemaSQL passes the schema to installSQL.
const setSchemaSQL = `select set_config('inbox.schema', $1, true)`

// poolerAdvice is for errors about prepared statements.
const poolerAdvice = "behind PgBouncer, set its max_prepared_statements, or add default_query_exec_mode=cache_describe to the URL"

// Install creates or upgrades the inbox's tables and functions, by running the file inbox.sql of this module. Existing tables keep
// their rows. A migration tool can run that file instead.
//
// If schema is "", Install uses the schema of an existing table inbox on the search path, or otherwise the current schema. It creates
// a schema that is missing.
//
// It is safe to call at each start, also from several processes at once. If this version or a newer one is installed, it changes
// nothing, and works with the consumer's own role.
func Install(ctx context.Context, db *pgxpool.Pool, schema string) error {
	// Read committed lets this transaction see an installation that another process commits while this one waits for the lock.
	err := pgx.BeginTxFunc(ctx, db, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, setSchemaSQL, schema); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, installSQL)
		return err
	})
	return explainInstall(err)
}

// explainInstall adds the remedy to an error of an installation. It returns nil for nil.
func explainInstall(err error) error {
	if hasCode(err, codeInsufficientPrivilege) {
		return fmt.Errorf("install the inbox: %w: install it once as the database's owner", err)
	}
	if hasCode(err, codeDuplicateStatement, codeUndefinedStatement) {
		return fmt.Errorf("install the inbox: %w: %s", err, poolerAdvice)
	}
	if err != nil {
		return fmt.Errorf("install the inbox: %w", err)
	}
	return nil
}

// SQLSTATEs. A package with their names would be one more dependency.
const (
	codeUndefinedFunction     = "42883"
	codeUndefinedTable        = "42P01"
	codeUndefinedType         = "42704"
	codeUndefinedSchema       = "3F000"
	codeInsufficientPrivilege = "42501"
	codeInvalidCursorName     = "34000"
	codeInFailedTransaction   = "25P02"
	codeCheckViolation        = "23514"
	codeSequenceExhausted     = "2200H"
	codeQueryCanceled         = "57014"
	codeDuplicateStatement    = "42P05"
	codeUndefinedStatement    = "26000"
	// These are raised by inbox.sql.
	codeUnusableID = "22I01"
	codeSetAside   = "22I02"
	codeUnlinked   = "55I01"
)

// postgresError is an error that Postgres has reported. Those of pgx and lib/pq have this method.
type postgresError interface {
	error
	SQLState() string
}

func hasCode(err error, codes ...string) bool {
	pgErr, isFromPostgres := errors.AsType[postgresError](err)
	return isFromPostgres && slices.Contains(codes, pgErr.SQLState())
}

// checkSQL returns a fatalError if the inbox's SQL is missing or too old.
func (c *Consumer) checkSQL(ctx context.Context, db caller) error {
	var version int
	err := db.call(ctx, newCall(&version, "inbox_version"))
	switch {
	case hasCode(err, codeUndefinedFunction, codeUndefinedSchema):
		return fatalError{fmt.Errorf("the inbox's SQL is not installed, or too old: %s", c.adviseInstall())}
	case err == nil && version < sqlVersion:
		return fatalError{fmt.Errorf("the inbox's SQL has version %d, and this library needs %d: %s", version, sqlVersion, c.adviseInstall())}
	}
	return err
}

// isUninstalled reports whether an error from one of the inbox's functions says that a part of the inbox is missing.
func isUninstalled(err error) bool {
	return hasCode(err, codeUndefinedFunction, codeUndefinedSchema, codeUndefinedTable, codeUndefinedType)
}

// explain adds the remedy to an error from one of the inbox's functions. It returns nil for nil.
func (c *Consumer) explain(err error) error {
	switch {
	case isUninstalled(err):
		return fmt.Errorf("%w: %s", err, c.adviseInstall())
	case hasCode(err, codeInsufficientPrivilege):
		return fmt.Errorf("%w: the role needs USAGE on the inbox's schema; SELECT, INSERT and UPDATE on inbox, inbox_leases, inbox_durables, "+
			"inbox_subjects, inbox_announcements, inbox_places, inbox_failures, inbox_marks and dead_letters; and DELETE on the last five", err)
	case hasCode(err, codeDuplicateStatement, codeUndefinedStatement):
		return fmt.Errorf("%w: %s", err, poolerAdvice)
	}
	return err
}

func (c *Consumer) adviseInstall() string {
	install := fmt.Sprintf("inbox.Install(ctx, db, %q)", c.Schema)
	if c.Handler != nil {
		install = fmt.Sprintf("the adapter's Install(ctx, %q)", c.Schema)
	}
	advice := "as the database's owner, call " + install + ", or run this module's inbox.sql"
	if c.Schema != "" {
		advice += " with the setting inbox.schema"
	}
	return advice
}

// qualify returns the name by which SQL calls one of the inbox's functions.
func (c *Consumer) qualify(function string) string {
	if c.Schema == "" {
		return function
	}
	return pgx.Identifier{c.Schema}.Sanitize() + "." + function
}
