package inspect

import (
	"context"
	"fmt"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// CheckEmptyBodies warns of pending rows without a payload. Before a first backfill, they are likely to be older than the trigger
// that fills the column. It can read the whole table.
func CheckEmptyBodies(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	m := t.Mapping()
	if !t.Columns.AsIs || t.Columns.Name("payload") == "" || postgres.HidesRows(ctx, conn, m.Name) {
		return nil
	}
	exists, err := postgres.Value[bool](ctx, conn, `select not attnotnull and exists (select from `+m.Name+` e
			where `+m.Marker()+` = 'pending' and e.`+t.Column("payload")+` is null)
		from pg_catalog.pg_attribute where attrelid = pg_catalog.to_regclass($1) and attname = $2`, m.Name, t.Columns.Name("payload"))
	if !exists {
		return fault.Wrap(err, "look for rows of %s without a payload", t)
	}
	return &fault.Error{What: fmt.Sprintf("pending rows of table %s have NULL in %s, and get an empty body", t, t.Column("payload")),
		Remedy: "if a trigger fills the column, fill these rows, too, before the first start: see docs/switching.md#everything-else-is-sql"}
}
