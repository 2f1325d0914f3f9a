package skipped

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/outbox"
)

// NewestRows returns a subquery for id and status of the rows with the highest ids, so that no check costs more as the table grows.
func NewestRows(t outbox.Table) string {
	return fmt.Sprintf(`(select %s as id, status from %s e order by e.%s desc limit %d) as newest`, t.ID("e"), t, t.Column("id"), outbox.CensusNewest)
}

// CountUnknownStatuses counts the newest rows whose status the relay doesn't know, and quotes one such status.
func CountUnknownStatuses(ctx context.Context, conn *pgx.Conn, t outbox.Table) (n int64, example string, err error) {
	err = conn.QueryRow(ctx, `select count(*), quote_nullable(left(min(status), 40)) from `+NewestRows(t)+`
		where status not in ('pending', 'published', 'failed')`, pgx.QueryExecModeDescribeExec).Scan(&n, &example)
	return n, example, fault.Wrap(err, "read the statuses of %s", t)
}
