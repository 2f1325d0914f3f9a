package inspect

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/recovery/adoption"
)

// This file examines a table that was restored or moved. Transaction ids no longer date its rows.

// HasIntegerIDs reports whether the table's id column has an integer type.
func HasIntegerIDs(t outbox.Table) bool {
	return slices.Contains(mapping.IntegerTypes, t.Mapping().Types[t.Columns.Name("id")])
}

// FindIDSequence returns the sequence in the id column's default, or else the one that the column owns. It returns the zero value if
// there is none. It reads only the catalog, so it needs no privilege on the table.
func FindIDSequence(ctx context.Context, conn *pgx.Conn, t outbox.Table) (adoption.Sequence, error) {
	row := conn.QueryRow(ctx, `select pg_catalog.format('%s.%I', s.relnamespace::regnamespace, s.relname),
			coalesce(pg_catalog.pg_get_expr(def.adbin, def.adrelid) <> pg_catalog.format('nextval(%L::regclass)', s.oid::regclass), false),
			seqincrement, seqmax, seqcache, seqcycle
		from pg_catalog.pg_attribute a
		left join pg_catalog.pg_attrdef def on def.adrelid = a.attrelid and def.adnum = a.attnum
		cross join lateral (
			select refobjid, 1 from pg_catalog.pg_depend
			where classid = 'pg_catalog.pg_attrdef'::regclass and objid = def.oid and refclassid = 'pg_catalog.pg_class'::regclass
			union all
			select objid, 2 from pg_catalog.pg_depend
			where classid = 'pg_catalog.pg_class'::regclass and refclassid = classid and refobjid = a.attrelid and refobjsubid = a.attnum
		) as candidate(oid, rank)
		join pg_catalog.pg_class s on s.oid = candidate.oid
		join pg_catalog.pg_sequence on seqrelid = s.oid
		where a.attrelid = $1 and a.attname = $2::text order by rank limit 1`, t.Layout.OID, t.Columns.Name("id"))
	var s adoption.Sequence
	err := row.Scan(&s.Name, &s.IsInExpression, &s.Increment, &s.Max, &s.Cache, &s.Cycles)
	if errors.Is(err, pgx.ErrNoRows) {
		return adoption.Sequence{}, nil
	}
	return s, fault.Wrap(err, "find the sequence of %s", t)
}

// CountPending returns the number of the table's pending rows, but at most the limit. In a built-in table, it skips the rows
// that were created after createdUpTo, if that is set. In other tables, the application's clock may have set the creation time.
func CountPending(ctx context.Context, conn *pgx.Conn, t outbox.Table, limit int, createdUpTo time.Time) (int, error) {
	m := t.Mapping()
	condition := m.State() + ` = 'pending'`
	args := []any{limit}
	if t.HasBuiltInIDs() && !createdUpTo.IsZero() {
		condition += ` and ` + m.Time("created_at") + ` <= $2`
		args = append(args, createdUpTo)
	}
	count, err := postgres.Value[int](ctx, conn, `select count(*) from (select from `+m.Name+` e where `+condition+` limit $1) as pending`, args...)
	return count, fault.Wrap(err, "count the pending rows of %s", t)
}

// PendingSummary describes the pending rows of a table.
type PendingSummary struct {
	Exist bool
	// Newest is the latest creation time of the rows that have one.
	Newest pgtype.Timestamptz
	// HasUndated is true if a row has no creation time.
	HasUndated bool
	// HasRowAfterPublished is true if a pending row is newer than a recently published row. It is null if no recently published row is
	// left.
	HasRowAfterPublished pgtype.Bool
}

// SummarizePending reads the table's pending rows, and checks whether one of them is newer than the recently published rows. The argument
// "published" has the ids of those rows. If afterAll is true, a pending row must be newer than all of them. Otherwise it need only be
// newer than the oldest.
//
// Rows are compared by their ids if those are integers, and otherwise by their creation times.
func SummarizePending(ctx context.Context, conn *pgx.Conn, t outbox.Table, published []string, afterAll bool) (PendingSummary, error) {
	m := t.Mapping()
	created := `case when ` + mapping.IsTimeSet(m.Time("created_at"), false) + ` then ` + m.Time("created_at") + `::timestamptz end`
	order := created
	if HasIntegerIDs(t) {
		order = "e." + t.Column("id") // m.Key() can be text, in which 10 comes before 9
	}
	aggregate := "min"
	if afterAll {
		aggregate = "max"
	}
	rows, _ := conn.Query(ctx, `select count(*) > 0, max(`+created+`), count(`+created+`) < count(*),
			bool_or(`+order+` > (select `+aggregate+`(`+order+`) from `+m.Name+` e where `+m.IsAmong("$1")+`))
		from `+m.Name+` e where `+m.State()+` = 'pending' and (`+m.IsAmong("$1")+`) is not true`, m.Argument(published...))
	summary, err := pgx.CollectOneRow(rows, pgx.RowToStructByPos[PendingSummary])
	return summary, fault.Wrap(err, "look for unpublished rows of %s", t)
}
