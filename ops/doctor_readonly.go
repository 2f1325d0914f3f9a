package ops

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

var readOnlyFault = fault.Error{What: "default_transaction_read_only is on: the application may be unable to write; the relay overrides it to free WAL",
	Remedy: problem.ReadOnly.Remedy}

// checkReadOnly reports default_transaction_read_only, and reads the database's time zone. It needs a second connection, since the
// doctor's own sets both.
func (e *examination) checkReadOnly(ctx context.Context) {
	config := e.sql.Config()
	delete(config.RuntimeParams, "default_transaction_read_only")
	delete(config.RuntimeParams, "TimeZone")
	config.AfterConnect = nil
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		e.skip("no second connection to Postgres", "read_only")
		return
	}
	defer hangUp(conn)
	e.zone, _ = inspect.ReadDatabaseZone(ctx, conn) // the next statement reports an error of the connection
	switch readOnly, err := postgres.IsReadOnlyByDefault(ctx, conn); {
	case !e.judge("read_only", err):
	case readOnly:
		e.warn("read_only", &readOnlyFault)
	default:
		e.ok("read_only", "default_transaction_read_only is off")
	}
}
