package detect

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"

	"github.com/jackc/pgx/v5"
)

// kind is a class of types that can play the same roles.
type kind string

const (
	kindText    kind = "text"
	kindEnum    kind = "enum"
	kindJSON    kind = "json"
	kindBytes   kind = "bytes"
	kindTime    kind = "time"
	kindDate    kind = "date"
	kindInteger kind = "integer"
	kindBoolean kind = "boolean"
	kindUUID    kind = "uuid"
)

// table is a table as the catalog describes it.
type table struct {
	Schema, Name string
	SQL          string // its qualified name, quoted where necessary
	Related      bool   // a foreign key leads to or from it
	Readable     bool
	HidesRows    bool // row level security applies to the role
	Columns      []*column
	Generated    []string // the other columns, quoted where necessary
}

// column is a column that logical replication sends.
type column struct {
	Name       string
	SQL        string // its name, quoted where necessary
	Type       string // as format_type names it; of a domain, its base type
	Kind       kind   // empty for other types
	Nullable   bool
	Default    string   // as SQL; empty: it has none
	Literal    bool     // the default is one
	Serial     bool     // a sequence gives its values
	InKey      bool     // it is part of the primary key
	Unique     bool     // it has a unique index of its own
	Indexed    bool     // an index of all rows begins with it
	Labels     []string // of its enum
	Checks     []string // the constraints on this column alone, as SQL
	NullsIndex bool     // a partial index has the rows where it is NULL

	samples []string // the values of some rows, without NULLs
	nulls   int      // how many of these rows have NULL
	lead    lead     // of its times in pending rows

	// sampledRows has the whole row of each sample.
	sampledRows []row
	// id is the column that has the event's id, once that is decided.
	id *column
}

// The checks of a column and those of its domains are looked up apart, since each needs another index of pg_constraint.
// Source of the type categories: https://www.postgresql.org/docs/current/catalog-pg-type.html
const tablesQuery = `select n.nspname::text, c.relname::text, format('%I.%I', n.nspname, c.relname),
	c.oid in (select unnest(array[conrelid, confrelid]) from pg_constraint where contype = 'f'),
	has_schema_privilege(n.oid, 'usage') and has_table_privilege(c.oid, 'select'), row_security_active(c.oid),
	(select json_agg(json_build_object(
		'name', a.attname, 'sql', quote_ident(a.attname), 'type', format_type(t.oid, null), 'nullable', not declared.not_null,
		'default', declared.default_value, 'literal', declared.literal is not null,
		'kind', case when t.typname in ('json', 'jsonb') then 'json' when t.typname = 'bytea' then 'bytes' when t.typname = 'uuid' then 'uuid'
			when t.typname in ('int2', 'int4', 'int8') then 'integer' when t.typname in ('timestamp', 'timestamptz') then 'time'
			when t.typname = 'date' then 'date' when t.typcategory = 'S' then 'text' when t.typcategory = 'E' then 'enum' when t.typcategory = 'B' then 'boolean' end,
		'serial', a.attidentity <> '' or declared.default_value like 'nextval(%',
		'inKey', i.in_key, 'unique', i.is_unique, 'indexed', i.indexed, 'nullsIndex', i.nulls_index,
		'labels', array(select enumlabel from pg_enum where enumtypid = t.oid order by enumsortorder),
		'checks', array(select pg_get_constraintdef(k.oid) from pg_constraint k where k.contype = 'c' and k.conrelid = c.oid and k.conkey = array[a.attnum]
			union all select pg_get_constraintdef(k.oid) from unnest(declared.domains) as domain,
				lateral (select oid from pg_constraint where contype = 'c' and contypid = domain offset 0) k)) order by a.attnum)
	from pg_attribute a
		cross join lateral ` + postgres.TypeOfColumn + ` declared
		join pg_type t on t.oid = declared.base
		cross join lateral (select bool_or(indisprimary and a.attnum = any (indkey[0:indnkeyatts - 1])) as in_key,
				bool_or(indisunique and indnkeyatts = 1 and indkey[0] = a.attnum and indpred is null) as is_unique,
				bool_or(indkey[0] = a.attnum and indpred is null) as indexed,
				bool_or(strpos(pg_get_expr(indpred, indrelid), format('(%I IS NULL)', a.attname)) > 0) as nulls_index
			from pg_index where indrelid = c.oid and indisvalid) i
	where a.attrelid = c.oid and a.attnum > 0 and not a.attisdropped and a.attgenerated = ''),
	array(select quote_ident(attname) from pg_attribute where attrelid = c.oid and not attisdropped and attgenerated <> '' order by attnum)
from pg_class c join pg_namespace n on n.oid = c.relnamespace
where c.relkind in ('r', 'p') and not c.relispartition and n.nspname !~ '^(pg_|information_schema$)' and c.relname !~ '^outbox_relay_'
order by 1, 2`

// readTables returns the application's tables.
func readTables(ctx context.Context, conn *pgx.Conn) ([]*table, error) {
	rows, _ := conn.Query(ctx, tablesQuery)
	tables, err := pgx.CollectRows(rows, pgx.RowToAddrOfStructByPos[table])
	if err != nil {
		return nil, fmt.Errorf("list the tables: %w", err)
	}
	return tables, nil
}

// from returns the table as the rows e. It has none under row level security, whose policies can fail without the application's settings.
func (t *table) from() string {
	if t.HidesRows {
		return "(select (null::" + t.SQL + ").*, null::tid as ctid where false) e"
	}
	return t.SQL + " e"
}

// Limits of a sample.
const (
	sampleRows       = 200
	sampleCharacters = 16 << 10
)

// readSamples reads some rows into the table's columns.
func (t *table) readSamples(ctx context.Context, conn *pgx.Conn) error {
	var list []string
	for _, c := range t.Columns {
		c.samples = nil
		c.sampledRows = nil
		c.nulls = 0
		list = append(list, fmt.Sprintf("left(%s::text, %d)", c.SQL, sampleCharacters))
	}
	var values []*string
	rows, _ := conn.Query(ctx, fmt.Sprintf("select array[%s]::text[] from %s limit %d", strings.Join(list, ", "), t.from(), sampleRows))
	_, err := pgx.ForEachRow(rows, []any{&values}, func() error {
		sampled := row{}
		for i, c := range t.Columns {
			if values[i] == nil {
				c.nulls++
			} else {
				c.samples = append(c.samples, *values[i])
				c.sampledRows = append(c.sampledRows, sampled)
				sampled[c] = *values[i]
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("read rows of %s: %w", t.SQL, err)
	}
	return nil
}

// tally counts the rows that have one value in a column.
type tally struct {
	Value string
	Rows  int64
	Timed int64 // how many of them have a publication time
}

// countValues returns the column's most frequent values, without NULL. publishedAt may be nil.
func (t *table) countValues(ctx context.Context, conn *pgx.Conn, c, publishedAt *column) ([]tally, error) {
	timed := "null"
	if publishedAt != nil {
		timed = "nullif(" + mapping.IsTimeSet(publishedAt.SQL, publishedAt.is(kindInteger)) + ", false)"
	}
	rows, _ := conn.Query(ctx, fmt.Sprintf("select %s::text, count(*), count(%s) from %s where %[1]s is not null group by 1 order by 2 desc, 1 limit 100",
		c.SQL, timed, t.from()))
	tallies, err := pgx.CollectRows(rows, pgx.RowToStructByPos[tally])
	if err != nil {
		return nil, fmt.Errorf("count the values of %s in %s: %w", c.SQL, t.SQL, err)
	}
	return tallies, nil
}

// is reports whether the column's type is of one of these kinds.
func (c *column) is(kinds ...kind) bool { return slices.Contains(kinds, c.Kind) }

// holdsJSON reports whether the column's type, or else all of its samples, are JSON.
func (c *column) holdsJSON() bool {
	isProse := func(value string) bool { return strings.IndexAny(strings.TrimSpace(value), "{[") != 0 }
	return c.is(kindJSON) || c.is(kindText) && len(c.samples) > 0 && !slices.ContainsFunc(c.samples, isProse)
}

// hasOnly reports whether the column has samples, and all of them match.
func (c *column) hasOnly(pattern *regexp.Regexp) bool {
	return len(c.samples) > 0 && len(filter(c.samples, pattern.MatchString)) == len(c.samples)
}

// filter returns the items for which keep is true.
func filter[T any](items []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !keep(item) })
}
