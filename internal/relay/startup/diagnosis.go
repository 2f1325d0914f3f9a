package startup

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
)

// diagnosis runs queries that only look for lost events. If Postgres refuses to read a table, the relay skips that check.
type diagnosis struct {
	conns *endpoints.Conns
	// deadline is when all reads of this diagnosis stop waiting for locks.
	deadline time.Time
}

func newDiagnosis(e *endpoints.Conns) diagnosis {
	return diagnosis{conns: e, deadline: time.Now().Add(postgres.CheckLockLimit)}
}

// read runs a query, and repeats it while the table is locked. If Postgres refuses it and the connection still works, read logs that,
// and returns false without an error.
func (d diagnosis) read(ctx context.Context, table outbox.Table, query func() error) (isRead bool, err error) {
	log := d.conns.Report.Log
	err = query()
	if postgres.IsLockConflict(err) && time.Now().Before(d.deadline) {
		log.Info("a table is locked: trying again to check it for lost events", "table", table.String(), "error", err)
		err = postgres.RetryLocked(ctx, time.Until(d.deadline), query)
	}
	refusal, isRefused := errors.AsType[*pgconn.PgError](err)
	if !isRefused || d.conns.DB.SQL.IsClosed() {
		return err == nil, err
	}
	log.Warn("can't read a table: continuing without checking it for lost events", "table", table.String(), "error", refusal.Message,
		"remedy", "run `outbox-relay doctor`, and see docs/restoring.md#what-couldnt-be-checked")
	return false, nil
}
