package inspect

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// This file examines a table that was restored or moved. Transaction ids no longer date its rows.

// HasIntegerIDs reports whether the table's id column has an integer type.
func HasIntegerIDs(t outbox.Table) bool {
	return slices.Contains(mapping.IntegerTypes, t.Mapping().Types[t.Columns.Name("id")])
}

// FindIDSequence returns the qualified name of the sequence in the id column's default or identity. It is empty if there is none.
func FindIDSequence(ctx context.Context, conn *pgx.Conn, t outbox.Table) (string, error) {
	name, err := postgres.Value[string](ctx, conn, `select coalesce((select pg_catalog.format('%s.%I', s.relnamespace::regnamespace, s.relname)
			from pg_catalog.pg_attribute a
			join pg_catalog.pg_attrdef def on def.adrelid = a.attrelid and def.adnum = a.attnum
			join pg_catalog.pg_depend d on d.classid = 'pg_catalog.pg_attrdef'::regclass and d.objid = def.oid
			join pg_catalog.pg_class s on d.refclassid = 'pg_catalog.pg_class'::regclass and s.oid = d.refobjid and s.relkind = 'S'
			where a.attrelid = $1::text::regclass and a.attname = $2::text limit 1),
		pg_catalog.pg_get_serial_sequence($1, $2), '')`, t.String(), t.Columns.Name("id"))
	return name, fault.Wrap(err, "find the sequence of %s", t)
}

// HasPendingSince reports whether a pending row may have been inserted after a time. If the row has no creation time, it counts
// unless it is older than all rows with the published ids.
func HasPendingSince(ctx context.Context, conn *pgx.Conn, t outbox.Table, since time.Time, published []string) (bool, error) {
	return hasPendingRow(ctx, conn, t, `coalesce(`+isCreatedSince(t)+`, `+isNewerThan(t, "min")+`, true)`, since, published)
}

// HasKeptRowsSince is for a table whose published rows stay pending. It reports whether a row was created after a time, or is
// newer than all rows with the published ids. A false result doesn't prove that all rows were published.
func HasKeptRowsSince(ctx context.Context, conn *pgx.Conn, t outbox.Table, since time.Time, published []string) (bool, error) {
	hasOtherID := `(` + t.Mapping().IsAmong("$2") + `) is not true`
	return hasPendingRow(ctx, conn, t, `(`+isCreatedSince(t)+` or `+isNewerThan(t, "max")+`) and `+hasOtherID, since, published)
}

// hasPendingRow takes a condition on the row e, in which $1 is the time and $2 has the ids.
func hasPendingRow(ctx context.Context, conn *pgx.Conn, t outbox.Table, condition string, since time.Time, ids []string) (bool, error) {
	m := t.Mapping()
	found, err := postgres.Value[bool](ctx, conn, `select exists (select from `+m.Name+` e where `+m.State()+` = 'pending' and `+condition+`)`,
		since, m.Argument(ids...))
	return found, fault.Wrap(err, "look for unpublished rows of %s", t)
}

func isCreatedSince(t outbox.Table) string {
	return t.Mapping().Time("created_at") + `::timestamptz >= $1`
}

// isNewerThan returns SQL that compares the row e with the min or max of the rows whose ids are in $2. It compares integer ids, or
// else creation times. Its value is null if there is nothing to compare.
func isNewerThan(t outbox.Table, aggregate string) string {
	m := t.Mapping()
	order := m.Time("created_at") + "::timestamptz"
	if HasIntegerIDs(t) {
		order = m.Key()
	}
	return order + ` > (select ` + aggregate + `(` + order + `) from ` + m.Name + ` e where ` + m.IsAmong("$2") + `)`
}
