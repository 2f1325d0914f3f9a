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

// HasBuiltInIDs reports whether the built-in trigger gives the ids.
func (t Table) HasBuiltInIDs() bool {
	return !t.Columns.AsIs && t.Columns.Names == nil && cmp.Or(t.Columns.ID, "text") == "text"
}

// InRowOrder returns an id in SQL such that it sorts as the rows were written. The id's index may sort differently.
func (t Table) InRowOrder(id string) string {
	if !t.HasBuiltInIDs() {
		return id
	}
	return id + ` collate "C"`
}

// HasIndexOn reports whether an index has all rows in the order of a column.
func (t Table) HasIndexOn(ctx context.Context, conn *pgx.Conn, column string) (bool, error) {
	exists, err := postgres.Value[bool](ctx, conn, `select exists (select
		from pg_catalog.pg_index i join pg_catalog.pg_attribute a on a.attrelid = i.indrelid and a.attnum = i.indkey[0]
		where i.indrelid = $1 and a.attname = $2 and i.indisvalid and i.indpred is null
			and pg_catalog.pg_index_column_has_property(i.indexrelid, 1, 'orderable'))`, t.Layout.OID, column)
	return exists, fault.Wrap(err, "read the indexes of %s", t)
}

// HasIndexInRowOrder reports whether the rows can be read in their order without a sort. For the built-in ids, that depends on the collation.
func (t Table) HasIndexInRowOrder(ctx context.Context, conn *pgx.Conn) (bool, error) {
	if !t.HasBuiltInIDs() {
		return t.HasIndexOn(ctx, conn, cmp.Or(t.Columns.Name("order"), t.Columns.Name("id")))
	}
	// The union gives all pairs of a ULID's characters the collation of the column.
	isSame, err := postgres.Value[bool](ctx, conn, `select array_agg(id order by id) = array_agg(id order by id collate "C")
		from ((select id from `+t.String()+` limit 0) union all
			select first || second from string_to_table($1, null) as first, string_to_table($1, null) as second) as pairs`,
		"0123456789ABCDEFGHJKMNPQRSTVWXYZ")
	return isSame, fault.Wrap(err, "read the collation of %s", t)
}

// RankRows numbers the rows with these ids in the order in which they were written, within each table. Rows whose order the table
// doesn't show get the same number. An id that is not in the result has no row.
func (t Table) RankRows(ctx context.Context, conn *pgx.Conn, ids []string) (map[string]int, error) {
	ranks := map[string]int{}
	tables := t.set()
	for _, part := range tables.split(ids) {
		m := part.Table.Mapping()
		key := "0"
		if m.IsOrderedByID() {
			key = part.Table.InRowOrder(part.Table.order())
		}
		query := func(from string) string { return "select r.id, dense_rank() over (order by r.at, r.key) from " + from }
		err := part.Table.Anywhere().lookUpAs(ctx, conn, part.IDs, m.ID()+" as id, "+m.Rank()+" as at, "+key+" as key", query,
			func(row pgx.CollectableRow) (id string, err error) {
				var rank int
				err = row.Scan(&id, &rank)
				ranks[tables.storedID(part, id)] = rank
				return id, err
			})
		if err != nil {
			return nil, fault.Wrap(err, "compare rows of %s", part.Table)
		}
	}
	return ranks, nil
}
