// Package outbox is the application's table: what the catalog says of it, whether a relay can work with it,
// its publication and its rows. It finds rows by their ids, at a cost that follows the number of ids alone
// (see LookupSettings), and changes rows only for retention and retries. Package checkpoint writes
// the outcomes of events, and package internal/outbox/mapping has the SQL that depends on the columns.
//
//   - table.go has the Table, layout.go reads its columns, and names.go and columns.go find and quote names.
//   - checks.go, owntables.go and publication.go have the checks of every start, and asis.go those of a table
//     that is used as it is. sample.go previews such a table.
//   - server.go, privileges.go, identity.go and functions.go check its surroundings, mostly for the doctor.
//   - lookup.go finds rows by their ids; rows.go, snapshot.go and unprintable.go read them.
//   - backlog.go and partitions.go find rows that the slot doesn't deliver, and retries.go those that have failed.
//   - retention.go removes rows, and admin_*.go serve the operator's commands.
//
// Statements name catalog objects with their schema, pg_catalog, where a session's search_path could
// otherwise lead to an object of the same name. An error of Query also comes from what reads the rows, so
// it is looked for only there.
package outbox

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
)

// Mode is what happens to a row once its event is in the stream.
type Mode string

// The values of OUTBOX_AFTER_PUBLISH.
const (
	Mark   Mode = "mark"   // status becomes published
	Delete Mode = "delete" // the row is deleted
	Keep   Mode = "keep"   // the row stays as it is, and so never says whether it was published
)

// Table is the outbox table, its publication and how its rows are recorded. It is a value without a
// connection: each method names the one that it uses. What only the catalog knows is set by As.
type Table struct {
	Schema, Name string        // as the catalog has them, unquoted
	Publication  string        // unquoted
	Slot         string        // the rows of the relay's own tables are found by it
	OwnSchema    string        // has all the relay's objects if Columns.AsIs; otherwise empty
	Mode         Mode          // what becomes of a published row
	Columns      event.Columns // the table's own names of columns, and their types
	// ByTime says that the table is partitioned by range of created_at, a timestamptz. An id that says when
	// it was made then also says in which partition its row is.
	ByTime bool

	More   []Pattern    // further tables of the same relay, which Join finds
	Naming event.Naming // how the relay writes the ids of the table's rows; the zero value where there is only one table
	Layout Layout       // what the catalog says of it; set by As
	joined *set         // the table with those that Join has found; nil: it stands for itself alone
	home   string       // the schema of the relay's own tables; empty: the table's own
	// expected has the creation times of the rows that are looked up next: see CreatedBetween.
	expected pgtime.Span
}

// As returns the table with what the catalog says of it: the types of id and payload, the encoding, and the
// partitioning.
func (t Table) As(l Layout) Table {
	t.Columns.Payload, t.Columns.ID, t.Columns.Charset, t.ByTime, t.Layout = l.Payload, l.ID, l.Charset, l.ByTime, l
	t.Columns = withID(t.Columns, l.idColumn)
	t.Columns.Types = l.types
	if t.joined != nil {
		return t.WithTables(t.joined.tables[1:])
	}
	return t
}

// Resolve returns the tables with the facts that statements about their rows need. Unlike Inspect, it doesn't check
// that a relay can work with them.
func (t Table) Resolve(ctx context.Context, conn *pgx.Conn) (Table, error) {
	layouts, _, err := readColumns(ctx, conn, t.All())
	if err != nil {
		return t, err
	}
	t = t.as(layouts)
	return t, t.checkIDIsKnown()
}

// String returns the name quoted for SQL.
func (t Table) String() string { return postgres.Quote(t.Schema, t.Name) }

// Inspect reads the layouts of the table and of those that Join has found, checks that the relay can work with them, and
// returns the table as the catalog has it. The first fault is an error that says what to do. Row security of a further table is none:
// what it refuses waits, and the other tables don't.
func (t Table) Inspect(ctx context.Context, conn *pgx.Conn) (Table, error) {
	// This comes first, since row security on the secret would look like a missing grant or a missing row.
	if err := t.All()[0].CheckRowSecurity(ctx, conn); err != nil {
		return t, err
	}
	return t.InspectAsOwner(ctx, conn)
}

// InspectAsOwner is Inspect for a role that reads no rows, so that row security may apply to it.
func (t Table) InspectAsOwner(ctx context.Context, conn *pgx.Conn) (Table, error) {
	all := t.All()
	layouts, err := readLayouts(ctx, conn, all)
	if err != nil {
		return t, err
	}
	inspected := t.as(layouts)
	for _, check := range []func(context.Context, *pgx.Conn) error{inspected.CheckOwnTables, inspected.CheckChildren, inspected.CheckPartitionKey,
		inspected.CheckRules} {
		if err == nil {
			err = check(ctx, conn)
		}
	}
	if err == nil {
		err = readProofs(ctx, conn, all, layouts)
	}
	if err != nil {
		return t, err
	}
	return t.as(layouts), inspected.checkAlike()
}

// as is As for all tables.
func (t Table) as(layouts []Layout) Table {
	if additional := t.All()[1:]; len(additional) > 0 {
		for i := range additional {
			additional[i].Layout = layouts[i+1]
		}
		t = t.WithTables(additional)
	}
	return t.As(layouts[0])
}

// given is the list $1 of tables in a statement, by their names, each with its number and its oid. OFFSET 0 has Postgres look the
// oid up once, and not for each row that it compares. Unlike to_regclass, it needs no privilege on the schema.
const given = `(select name, number, (select c.oid from pg_catalog.pg_class c where c.relname = part[2]::name
		and c.relnamespace = (select n.oid from pg_catalog.pg_namespace n where n.nspname = part[1]::name)) as oid
	from unnest($1::text[]) with ordinality as g(name, number), pg_catalog.parse_ident(name) as part offset 0) as given`

// names are those of the tables, quoted for SQL, as given takes them.
func names(tables []Table) (quoted []string) {
	for _, t := range tables {
		quoted = append(quoted, t.String())
	}
	return quoted
}

// union returns the statements for all tables as one: each schema has functions and a secret of its own. With many tables it is
// too long to be kept prepared.
func union(tables []Table, statement func(i int, t Table) string) string {
	var each []string
	for i, t := range tables {
		each = append(each, statement(i, t))
	}
	return strings.Join(each, " union all ")
}
