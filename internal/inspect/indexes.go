package inspect

import (
	"context"
	"fmt"
	"strings"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// CheckIndexes names the indexes that can slow down a table whose published rows are deleted. Its statistics often say that it has
// no rows. Every index that has the id then looks equally cheap, although one with another first key is read whole for each id.
// It leaves out unique indexes, whose keys the user can't change, and partial ones, which no such lookup can use.
func CheckIndexes(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	if t.Mode != outbox.Delete {
		return nil
	}
	names, err := postgres.Value[[]string](ctx, conn, `select array(select indexrelid::regclass::text
		from pg_catalog.pg_index join pg_catalog.pg_attribute on attrelid = indrelid and attname = $2
		where indrelid = $1 and indisvalid and not indisunique and indpred is null and attnum = any (indkey[1:indnkeyatts - 1]) order by 1)`,
		t.Layout.OID, t.Columns.Name("id"))
	if len(names) == 0 {
		return fault.Wrap(err, "read the indexes of %s", t)
	}
	return &fault.Error{
		What: fmt.Sprintf("index %s has %s as a later key: after Postgres has analyzed the emptied table, it can read that whole index for each event",
			strings.Join(names, ", "), t.Column("id")),
		Remedy: "unless the application needs that key, make sure that there is an index without it" + postgres.IndexWarning(t.Layout.Partitioned) +
			", and then drop the old one",
	}
}
