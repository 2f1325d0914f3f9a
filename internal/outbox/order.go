package outbox

// The built-in ids show the order of their rows only if they are compared as bytes. In Estonian, Z comes before T, in Danish, AA
// after Z, and in Czech, CH after H.

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// hasBuiltInIDs reports whether the built-in trigger gives the ids.
func (t Table) hasBuiltInIDs() bool {
	return !t.Columns.AsIs && t.Columns.Names == nil && cmp.Or(t.Columns.ID, "text") == "text"
}

// InRowOrder returns an id in SQL such that it sorts as the rows were written. The id's index may sort differently.
func (t Table) InRowOrder(id string) string {
	if !t.hasBuiltInIDs() {
		return id
	}
	return id + ` collate "C"`
}

// HasIndexInRowOrder reports whether the id's index has the order of InRowOrder. That is true for most collations, and then no sort is needed.
func (t Table) HasIndexInRowOrder(ctx context.Context, conn *pgx.Conn) (bool, error) {
	if !t.hasBuiltInIDs() {
		return true, nil
	}
	// The union gives all pairs of a ULID's characters the collation of the column.
	isSame, err := postgres.Value[bool](ctx, conn, `select array_agg(id order by id) = array_agg(id order by id collate "C")
		from ((select id from `+t.String()+` limit 0) union all
			select first || second from string_to_table($1, null) as first, string_to_table($1, null) as second) as pairs`,
		"0123456789ABCDEFGHJKMNPQRSTVWXYZ")
	return isSame, fault.Wrap(err, "read the collation of %s", t)
}
