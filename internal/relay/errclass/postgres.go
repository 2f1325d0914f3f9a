package errclass

import (
	"errors"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/replication"
)

// transactionTimeout is the SQLSTATE of transaction_timeout, from Postgres 17 on.
const transactionTimeout = "25P04"

// byCode and byCodeClass classify SQLSTATEs. The keys of byCodeClass stand for all codes with the same first two
// characters. Source: https://www.postgresql.org/docs/current/errcodes-appendix.html
var (
	byCode = map[string]Class{
		pgerrcode.IdleInTransactionSessionTimeout: Transient,
		transactionTimeout:                        Transient,
		pgerrcode.ObjectInUse:                     Transient, // another relay holds the slot
		pgerrcode.LockNotAvailable:                Transient | TableLocked,
		pgerrcode.QueryCanceled:                   Transient,
		pgerrcode.AdminShutdown:                   Transient, // pg_terminate_backend causes this code, too
		pgerrcode.CrashShutdown:                   Transient,
		pgerrcode.CannotConnectNow:                Transient | PrimaryAway,
		pgerrcode.IdleSessionTimeout:              Transient,
		pgerrcode.ReadOnlySQLTransaction:          Transient, // the server is not the primary at the moment

		pgerrcode.InsufficientPrivilege: PermissionDenied | SchemaMismatch, // row-level security causes this code, too
		pgerrcode.UndefinedTable:        SchemaMismatch,
		pgerrcode.UndefinedColumn:       SchemaMismatch,
		pgerrcode.UndefinedFunction:     TypeMismatch,
		pgerrcode.DatatypeMismatch:      TypeMismatch,
		pgerrcode.CannotCoerce:          TypeMismatch,
		pgerrcode.FeatureNotSupported:   TypeMismatch,

		// These two codes occur if somebody else's publication includes the outbox table. Postgres then refuses an UPDATE if
		// the table has no replica identity, or if that publication omits one of the identity's columns.
		pgerrcode.ObjectNotInPrerequisiteState: RowsRefused,
		pgerrcode.InvalidColumnReference:       RowsRefused,
	}
	byCodeClass = map[string]Class{
		pgerrcode.ConnectionException:               Transient,
		pgerrcode.TransactionRollback:               Transient,
		pgerrcode.InsufficientResources:             Transient,
		pgerrcode.SystemError:                       Transient,
		pgerrcode.InvalidAuthorizationSpecification: LoginRefused,
		pgerrcode.FeatureNotSupported:               RowsRefused, // a rule on the table prevents the statement
		pgerrcode.DataException:                     RowsRefused, // a generated column fails, or a counter overflows
		pgerrcode.IntegrityConstraintViolation:      RowsRefused,
		pgerrcode.TriggeredDataChangeViolation:      RowsRefused,
		pgerrcode.WithCheckOptionViolation:          RowsRefused,
		pgerrcode.ProgramLimitExceeded:              RowsRefused, // an index entry would be too large
		pgerrcode.PLpgSQLError:                      RowsRefused,
	}
)

// classifyPostgres classifies an error response from Postgres. pgErr is that response, and err is the full error that wraps it.
func classifyPostgres(err error, pgErr *pgconn.PgError) Class {
	class := byCode[pgErr.Code]
	for code, properties := range byCodeClass {
		if postgres.InClass(pgErr.Code, code) {
			class |= properties
		}
	}
	if !class.Is(Transient) {
		// Two more kinds of error count as RowsRefused, so that they don't stop the relay. One is any error raised inside a
		// function, such as a trigger. The other is a missing privilege on one of several outbox tables.
		if pgErr.Where != "" || class.Is(PermissionDenied) && has[*checkpoint.TableError](err) {
			class |= RowsRefused
		}
		// The role lacks REPLICATION, or the database is missing or accepts no connections.
		if has[*pgconn.ConnectError](err) {
			class |= Environment
		}
	}
	if postgres.IsTableUnavailable(err) {
		class |= TableUnavailable
	}
	if postgres.IsTableUnreadable(err) {
		class |= TableUnreadable
	}
	if outbox.Unprintable(err) {
		class |= Unprintable
	}
	if errors.Is(err, replication.ErrWalsender) {
		class |= classifyWalsender(pgErr)
	}
	return class
}

// classifyWalsender recognizes the two failures that the relay can get past, by their places in Postgres's source.
func classifyWalsender(pgErr *pgconn.PgError) Class {
	// Postgres has one code for a damaged value, and for WAL or a file of the slot that it can't read. Skipping must never
	// follow from the latter.
	isStorage := strings.HasPrefix(pgErr.File, "xlog") || pgErr.File == "walsender.c" ||
		pgErr.Code == pgerrcode.DataCorrupted && !strings.Contains(pgErr.File, "toast")
	switch {
	case pgErr.Code == pgerrcode.UndefinedObject && pgErr.Routine == "get_publication_oid":
		return NoPublication
	case outbox.Unprintable(pgErr) && !isStorage:
		return Unsendable
	}
	return 0
}

// isIntervention reports whether an operator or a shutdown has ended the server's process or its statement.
func isIntervention(err error) bool {
	return postgres.HasCode(err, pgerrcode.AdminShutdown, pgerrcode.CrashShutdown, pgerrcode.QueryCanceled)
}
