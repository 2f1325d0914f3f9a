package outbox

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/charset"
)

// Layout is what the catalog says of the table when the relay starts. A later change of the columns shows
// in the Relation messages of the slot.
type Layout struct {
	OID     uint32          // of the table; 0: it does not exist
	Columns map[string]bool // the names of all columns that the table has
	Payload string          // the payload's type, as format_type has it
	ID      string          // the id's type and its collation, as event.Columns has it
	ByTime  bool            // see Table
	// Partitioned says that the table has partitions, by whatever.
	Partitioned bool
	Charset     charset.Charset // of the database's text
	Proof       event.Proof     // what requests are checked by; only Inspect reads it

	types       map[string]string // see catalog
	idColumn    string            // of a table that is used as it is
	noCTID      bool              // see mapping.Table
	columnsOnly bool              // the role has no SELECT on the table as a whole
	unindexed   bool              // no index of such a table finds an id
}

// ReadLayout reads the layout and checks the columns. A table that does not exist, lacks a column or has
// one of a type that the relay can't use is an error that says what to do.
func (t Table) ReadLayout(ctx context.Context, conn *pgx.Conn) (Layout, error) {
	layouts, err := readLayouts(ctx, conn, []Table{t})
	return layouts[0], err
}

// readLayouts is ReadLayout for several tables. All layouts are there also where one table has a fault.
func readLayouts(ctx context.Context, conn *pgx.Conn, tables []Table) ([]Layout, error) {
	layouts, catalogs, err := readColumns(ctx, conn, tables)
	for i, t := range tables {
		if err == nil {
			err = t.checkLayout(ctx, conn, layouts[i], catalogs[i])
		}
	}
	return layouts, err
}

func (t Table) checkLayout(ctx context.Context, conn *pgx.Conn, l Layout, c catalog) error {
	if len(l.Columns) == 0 {
		return t.Absent(ctx, conn)
	}
	if missing := l.Lacks(t.Columns.Required()); len(missing) > 0 {
		return &fault.Error{What: fmt.Sprintf("table %s has no column %s", t, strings.Join(missing, ", ")),
			Remedy: cmp.Or(rewrite(t.Columns, missing, l), remedy(t.Columns, missing)), SQL: t.addColumns(missing, l)}
	}
	if t.Columns.AsIs {
		return t.alone().As(l).checkMapping(c)
	}
	return cmp.Or(t.checkGenerated(c), t.checkPadding(c), t.checkTypes(c.types))
}

// catalog is what the catalog says of the columns beyond the Layout, by their names.
type catalog struct {
	types      map[string]string      // as format_type has them; a domain has that of its base type
	unsent     map[string]bool        // generated, and not sent by logical decoding
	collations map[string]string      // a COLLATE clause, unless it is the database's
	facts      map[string]columnFacts // only of a table that is used as it is
}

// readColumns reads the columns of the tables from pg_attribute, one row for each. A table that does not exist has none,
// and is no error here. The catalog is asked for each column: its type; its collation, unless that is the
// database's; whether it is the one column of a partition key by range; and whether logical decoding leaves
// it out (see checkGenerated).
func readColumns(ctx context.Context, conn *pgx.Conn, tables []Table) ([]Layout, []catalog, error) {
	layouts := make([]Layout, len(tables))
	catalogs := make([]catalog, len(tables))
	for i := range tables {
		layouts[i] = Layout{Columns: map[string]bool{}, Charset: charset.Of(conn.PgConn().ParameterStatus("server_encoding"))}
		catalogs[i] = catalog{map[string]string{}, map[string]bool{}, map[string]string{}, map[string]columnFacts{}}
		layouts[i].types = catalogs[i].types
	}
	rows, _ := conn.Query(ctx, `select given.number - 1, a.attrelid, a.attname, pg_catalog.format_type(t.base, null),
			case when a.attcollation in (0, 'pg_catalog.default'::regcollation) then '' else (select ' collate ' || pg_catalog.quote_ident(n.nspname) || '.' || pg_catalog.quote_ident(c.collname)
				from pg_catalog.pg_collation c join pg_catalog.pg_namespace n on n.oid = c.collnamespace where c.oid = a.attcollation) end,
			a.attnotnull and exists (select from pg_catalog.pg_partitioned_table p where p.partrelid = a.attrelid and p.partstrat = 'r'
				and p.partnatts = 1 and p.partattrs[0] = a.attnum),
			a.attgenerated = 'v' or a.attgenerated = 's' and ($2 or current_setting('server_version_num')::int < 180000),
			(select c.relkind = 'p' from pg_catalog.pg_class c where c.oid = a.attrelid),
			pg_catalog.has_table_privilege(a.attrelid, 'SELECT')
		from `+given+`
		join pg_catalog.pg_attribute a on a.attrelid = given.oid and a.attnum > 0 and not a.attisdropped,
		lateral `+postgres.TypeOfColumn+` t`, names(tables), tables[0].Columns.AsIs)
	var i int
	var oid uint32
	var column, kind, collate string
	var key, unsent, partitioned, readable bool
	_, err := pgx.ForEachRow(rows, []any{&i, &oid, &column, &kind, &collate, &key, &unsent, &partitioned, &readable}, func() error {
		l := &layouts[i]
		c := catalogs[i]
		columns := tables[i].Columns
		l.OID = oid
		l.Partitioned = partitioned
		l.noCTID = partitioned || !readable
		l.columnsOnly = !readable
		l.Columns[column] = true
		c.unsent[column] = unsent
		c.types[column] = kind
		c.collations[column] = collate
		switch column {
		case columns.Name("id"):
			l.ID = kind + collate
		case columns.Name("payload"):
			l.Payload = kind
		case columns.Name("created_at"):
			l.ByTime = key && kind == "timestamp with time zone"
		}
		return nil
	})
	if err == nil {
		err = checkZone(ctx, conn, tables[0].Columns.Zone)
	}
	if err == nil && tables[0].Columns.AsIs {
		err = readColumnFacts(ctx, conn, tables, layouts, catalogs)
	}
	return layouts, catalogs, fault.Wrap(err, "read the columns of %s", tables[0])
}

// columnTypes are the types that migrate gives the required columns.
var columnTypes = map[string]string{"id": "text", "version": "int", "aggregate_type": "text", "event_type": "text",
	"payload": "jsonb", "status": "text", "created_at": "timestamptz"}

// addColumns returns the statement that adds the missing columns; empty: one of them has no known type, is
// there in another case, or belongs to an outbox of the application's own. In rows that exist already they
// are null.
func (t Table) addColumns(missing []string, l Layout) string {
	var add []string
	for _, name := range missing {
		if columnTypes[name] == "" || t.Columns.Names != nil || !l.Columns["retried_attempts"] || l.otherCase(name) != "" {
			return ""
		}
		add = append(add, "ADD COLUMN "+name+" "+columnTypes[name])
	}
	return "ALTER TABLE " + t.String() + " " + strings.Join(add, ", ")
}

// Types that the relay can work with, as format_type has them. An id's text must
// be what pgoutput sends: see checkPadding.
var (
	idTypes      = []string{"text", "character varying", "uuid", "bigint", "integer", "smallint"}
	payloadTypes = []string{"jsonb", "json", "text", "character varying", "bytea"}
	headerTypes  = []string{"jsonb", "json", "text", "character varying"}
	statusTypes  = []string{"text", "character varying"}
	timeTypes    = []string{"timestamp with time zone", "timestamp without time zone"}
)

// checkTypes refuses columns of a type that the relay can't work with. A column that the table lacks is
// judged by ReadLayout.
func (t Table) checkTypes(types map[string]string) error {
	ids := idTypes
	headers := headerTypes
	statuses := statusTypes
	times := timeTypes
	if t.Columns.AsIs {
		ids = slices.Concat(ids, []string{"character"})
		headers = payloadTypes
		statuses = nil
		times = slices.Concat(times, []string{"bigint", "integer"})
	}
	for _, c := range []struct {
		usual string
		take  []string // nil: any
	}{
		{"id", ids}, {"payload", payloadTypes}, {"headers", headers}, {"status", statuses}, {"order", slices.Concat(timeTypes, mapping.IntegerTypes)},
		{"created_at", times}, {"due_at", slices.Concat(timeTypes, []string{"date", "bigint", "integer"})}, {"published_at", times}, {"failed_at", times}, {"retried_at", times},
		{"failed_reasons", []string{"text[]"}},
	} {
		name := t.Columns.Name(c.usual)
		if c.usual == "payload" && types[name] == "oid" {
			return mapping.LargeObjectFault(postgres.Quote(name), t.String())
		}
		if kind := types[name]; kind != "" && c.take != nil && !slices.Contains(c.take, kind) {
			remedy := "it must be one of " + strings.Join(c.take, ", ")
			if t.Columns.AsIs {
				remedy += "; or correct OUTBOX_COLUMN_" + strings.ToUpper(c.usual)
			}
			if t.Columns.AsIs && c.usual == "payload" {
				remedy += ", or send it within a JSON object by OUTBOX_PAYLOAD_COLUMNS"
			}
			return &fault.Error{What: fmt.Sprintf("column %s of table %s is of type %s", postgres.Quote(name), t, kind), Remedy: remedy}
		}
	}
	return nil
}

// Lacks returns those of the names that are no column of the table.
func (l Layout) Lacks(names []string) []string {
	var missing []string
	for _, name := range names {
		if !l.Columns[name] {
			missing = append(missing, name)
		}
	}
	return missing
}
