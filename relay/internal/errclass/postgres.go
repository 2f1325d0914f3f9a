package errclass

import (
	"errors"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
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
		pgerrcode.ObjectInUse:                     Transient, // the slot is another relay's
		pgerrcode.LockNotAvailable:                Transient | TableLocked,
		pgerrcode.QueryCanceled:                   Transient,
		pgerrcode.AdminShutdown:                   Transient, // also pg_terminate_backend
		pgerrcode.CrashShutdown:                   Transient,
		pgerrcode.CannotConnectNow:                Transient | PrimaryAway,
		pgerrcode.IdleSessionTimeout:              Transient,
		pgerrcode.ReadOnlySQLTransaction:          Transient, // a server that is not yet the primary, or no longer

		pgerrcode.InsufficientPrivilege: PermissionDenied | SchemaMismatch, // also row level security
		pgerrcode.UndefinedTable:        SchemaMismatch,
		pgerrcode.UndefinedColumn:       SchemaMismatch,
		pgerrcode.UndefinedObject:       NoPublication,
		pgerrcode.UndefinedFunction:     TypeMismatch,
		pgerrcode.DatatypeMismatch:      TypeMismatch,
		pgerrcode.CannotCoerce:          TypeMismatch,
		pgerrcode.FeatureNotSupported:   TypeMismatch,

		// Another publication needs a replica identity, or doesn't publish its columns.
		pgerrcode.ObjectNotInPrerequisiteState: RowsRefused,
		pgerrcode.InvalidColumnReference:       RowsRefused,
	}
	byCodeClass = map[string]Class{
		pgerrcode.ConnectionException:               Transient,
		pgerrcode.TransactionRollback:               Transient,
		pgerrcode.InsufficientResources:             Transient,
		pgerrcode.SystemError:                       Transient,
		pgerrcode.InvalidAuthorizationSpecification: LoginRefused,
		pgerrcode.FeatureNotSupported:               RowsRefused, // a rule
		pgerrcode.DataException:                     RowsRefused, // a generated column, a counter that overflows
		pgerrcode.IntegrityConstraintViolation:      RowsRefused,
		pgerrcode.TriggeredDataChangeViolation:      RowsRefused,
		pgerrcode.WithCheckOptionViolation:          RowsRefused,
		pgerrcode.ProgramLimitExceeded:              RowsRefused, // the row of an index
		pgerrcode.PLpgSQLError:                      RowsRefused,
	}
)

// classifyPostgres classifies an error with which Postgres has answered. pgErr is in the tree of err.
func classifyPostgres(err error, pgErr *pgconn.PgError) Class {
	class := byCode[pgErr.Code]
	for code, properties := range byCodeClass {
		if postgres.InClass(pgErr.Code, code) {
			class |= properties
		}
	}
	if !class.Is(Transient) {
		// An error with a Where was raised inside a function, such as a trigger. A *checkpoint.TableError is about
		// one of several tables, and the others don't wait for its privileges.
		if pgErr.Where != "" || class.Is(PermissionDenied) && has[*checkpoint.TableError](err) {
			class |= RowsRefused
		}
		if has[*pgconn.ConnectError](err) { // no REPLICATION, no such database, or one that is closed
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
	if class.Is(Unprintable) && errors.Is(err, replication.ErrWalsender) {
		class |= Unsendable
	}
	return class
}
