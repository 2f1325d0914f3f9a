package skipped

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

// NewestRows returns a subquery for the rows e with the highest ids, so that no check costs more as the table grows.
// Without an index, they are any rows.
func NewestRows(t outbox.Table) string {
	order := " order by e." + t.Column("id") + " desc"
	if t.Mapping().Unindexed {
		order = ""
	}
	return fmt.Sprintf(`(select %s from %s e%s limit %d) e`, t.Mapping().WholeRow(), t, order, outbox.CensusNewest)
}

// CountUnknownStatuses counts the newest rows whose status the relay doesn't know, and quotes one such status. If ids
// don't show which rows are new, thorough makes it read the whole table.
func CountUnknownStatuses(ctx context.Context, conn postgres.Queryer, t outbox.Table, thorough bool) (n int64, example string, err error) {
	m := t.Mapping()
	rows := NewestRows(t)
	if !m.Has("status") {
		return 0, "", nil
	}
	if thorough && !m.IsOrderedByID() {
		rows = m.Name + " e"
	}
	err = conn.QueryRow(ctx, `select count(*), quote_nullable(left(min(`+m.Text("status")+`), 40)) from `+rows+`
		where `+m.Marker()+` not in ('pending', 'published', 'failed', 'ignored')`, pgx.QueryExecModeDescribeExec).Scan(&n, &example)
	return n, example, fault.Wrap(err, "read the statuses of %s", t)
}

// RemedyForStatuses says what to do about rows of the table that have an unknown status.
func RemedyForStatuses(t outbox.Table) string {
	switch {
	case t.Columns.AsIs && t.Columns.FollowsRows:
		return "if a poller has claimed them, let it finish or set them back; otherwise add the value to OUTBOX_STATUS_PUBLISHED if they were delivered, " +
			"to OUTBOX_STATUS_PENDING if they are to be, or to OUTBOX_STATUS_IGNORED if they are no events; then restart the relay"
	case t.Columns.AsIs:
		return "add the value to OUTBOX_STATUS_PUBLISHED if they were delivered, or to OUTBOX_STATUS_IGNORED if they are no events; " +
			"otherwise add it to OUTBOX_STATUS_PENDING, restart the relay, and run `outbox-relay replay --id ID` as the table's owner"
	}
	return problem.UnknownStatuses.Remedy
}
