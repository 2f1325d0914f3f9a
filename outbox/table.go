// Package outbox is the application's table: what the catalog says of it, whether a relay can work with it,
// its publication and its rows. It finds rows by their ids, at a cost that follows the number of ids alone
// (see LookupSettings), and changes rows only for retention and retries. What a relay records, in its own
// tables and in the rows, is package checkpoint's.
//
// table.go has the Table and the checks that every start makes; names.go and columns.go find and quote
// names; asis.go checks a table that is used as it is, and sample.go previews one. Package internal/mapping has
// the SQL that depends on the columns. publication.go examines the publication, and examine.go what only the doctor asks for. lookup.go
// is how rows are found by their ids; rows.go, snapshot.go and unprintable.go read them with it. backlog.go
// and partitions.go find rows that the slot does not bring, retries.go those that have failed, and
// retention.go removes rows. The files admin_*.go serve the operator's commands.
//
// Statements name catalog objects with their schema, pg_catalog, where a session's search_path could
// otherwise lead to an object of the same name. An error of Query also comes from what reads the rows, so
// it is looked for only there.
package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/charset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/mapping"
	"outbox-relay/internal/mapping/binding"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox/event"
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

// own is a function that migrate makes, or the secret, quoted for SQL.
func (t Table) own(name string) string { return postgres.Quote(cmp.Or(t.OwnSchema, t.Schema), name) }

// Kept is one of the relay's own tables, quoted for SQL. All tables of a relay share them.
func (t Table) Kept(name string) string {
	return postgres.Quote(cmp.Or(t.OwnSchema, t.home, t.Schema), name)
}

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

// Inspect reads the layouts of the table and of those that Join has found, checks that the relay can work with them, and
// returns the table as the catalog has it. The first fault is an error that says what to do. Row security of a further table is none:
// what it refuses waits, and the other tables don't.
func (t Table) Inspect(ctx context.Context, conn *pgx.Conn) (Table, error) {
	all := t.All()
	layouts, err := readLayouts(ctx, conn, all)
	if err != nil {
		return t, err
	}
	inspected := t.as(layouts)
	for _, check := range []func(context.Context, *pgx.Conn) error{inspected.CheckOwnTables, inspected.CheckChildren, inspected.CheckPartitionKey, inspected.All()[0].CheckRowSecurity, inspected.CheckRules} {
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

// tree returns a subquery for the oids (relid) of a table and all its partitions. It locks none of them, as
// pg_partition_tree does: whoever rewrites a partition has it locked for as long as that takes.
func tree(root string) string {
	return `(with recursive tree(relid) as (select ` + root + `::oid
			union all select i.inhrelid from tree t join pg_catalog.pg_inherits i on i.inhparent = t.relid)
			select relid from tree)`
}

// names are those of the tables, quoted for SQL, as given takes them.
func names(tables []Table) (quoted []string) {
	for _, t := range tables {
		quoted = append(quoted, t.String())
	}
	return quoted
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
	layouts, catalogs := make([]Layout, len(tables)), make([]catalog, len(tables))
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
		l, c, columns := &layouts[i], catalogs[i], tables[i].Columns
		l.OID, l.Partitioned, l.noCTID, l.columnsOnly = oid, partitioned, partitioned || !readable, !readable
		l.Columns[column], c.unsent[column], c.types[column], c.collations[column] = true, unsent, kind, collate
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

// CheckChildren refuses a table with tables that inherit from it without being partitions, such as a hypertable of
// TimescaleDB: a query of the table shows their rows, but its publication doesn't publish them.
func (t Table) CheckChildren(ctx context.Context, conn *pgx.Conn) error {
	var table, child string
	err := conn.QueryRow(ctx, `select given.name, i.inhrelid::pg_catalog.regclass::text from `+given+`
		join pg_catalog.pg_inherits i on i.inhparent = given.oid
		where (select c.relkind from pg_catalog.pg_class c where c.oid = given.oid) <> 'p' order by given.number, 2 limit 1`, names(t.All())).Scan(&table, &child)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("look for tables that inherit from %s: %w", t, err)
	}
	return &fault.Error{What: fmt.Sprintf("table %s inherits from %s: what is inserted there is not published", child, table),
		Remedy: "partition the table instead (PARTITION BY), or, if no events are inserted there, ALTER TABLE " + child + " NO INHERIT " + table,
		SQL:    "ALTER TABLE " + child + " NO INHERIT " + table}
}

// CheckPartitionKey refuses a table whose partition key has a column that the relay updates: the update
// could move a row into another partition, which is an insert, and the relay would publish the event again.
// The function that migrate makes decides it, for tables that have partitions, as far as that is known.
func (t Table) CheckPartitionKey(ctx context.Context, conn *pgx.Conn) error {
	tables := slices.DeleteFunc(t.All(), func(one Table) bool { return one.Layout.OID != 0 && !one.Layout.Partitioned })
	if len(tables) == 0 || t.Columns.AsIs { // see checkMarker
		return nil
	}
	_, err := conn.Exec(ctx, union(tables, func(_ int, one Table) string {
		return `select from ` + one.own("outbox_relay_check_partition_key") + `(pg_catalog.to_regclass(` + postgres.Literal(one.String()) + `))`
	}), pgx.QueryExecModeDescribeExec)
	var pgErr *pgconn.PgError
	if errors.As(err, &pgErr) && pgErr.Code == pgerrcode.ObjectNotInPrerequisiteState {
		return &fault.Error{What: pgErr.Message, Remedy: pgErr.Hint}
	}
	return fault.Wrap(err, "read how %s is partitioned", t)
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

// CheckRowSecurity refuses a role from which row level security hides rows: the relay would take a row that
// it does not see for deleted, or for published. The relay's sessions also have row_security off, so that
// Postgres refuses a statement from which a later policy would hide rows.
func (t Table) CheckRowSecurity(ctx context.Context, conn *pgx.Conn) error {
	var filtered []string
	var user string
	err := conn.QueryRow(ctx, `select current_user, array(select distinct c.oid::pg_catalog.regclass::text
		from unnest($1::text[]) as own(name), pg_catalog.pg_class c
		where c.oid = pg_catalog.to_regclass(own.name) and pg_catalog.row_security_active(c.oid) order by 1)`,
		append(t.requiredTables(), names(t.All())...)).Scan(&user, &filtered)
	switch {
	case err != nil:
		return fmt.Errorf("look for row level security of %s: %w", t, err)
	case len(filtered) == 0:
		return nil
	}
	sql := "ALTER ROLE " + postgres.Quote(user) + " BYPASSRLS"
	return &fault.Error{What: fmt.Sprintf("row level security of %s hides rows from role %s", strings.Join(filtered, ", "), user),
		Remedy: "the relay has to see every row: as a superuser, " + sql, SQL: sql}
}

// CheckRules refuses a table with a rule for what the relay does to its rows: outcomes are written by
// statements in WITH, where Postgres allows no rule. In pg_rewrite, ev_type is 2 for UPDATE and 4 for
// DELETE.
// Source: https://www.postgresql.org/docs/current/queries-with.html
func (t Table) CheckRules(ctx context.Context, conn *pgx.Conn) error {
	if t.Mapping().ReadOnly {
		return nil
	}
	var table, rule, event string
	err := conn.QueryRow(ctx, `select given.name, rulename, case ev_type when '2' then 'UPDATE' else 'DELETE' end
		from `+given+` join pg_catalog.pg_rewrite on ev_class = given.oid
		where ev_enabled <> 'D' and (ev_type = '2' or ev_type = '4' and $2) order by given.number, 2 limit 1`,
		names(t.All()), t.Mode == Delete).Scan(&table, &rule, &event)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("look for rules of %s: %w", t, err)
	}
	sql := fmt.Sprintf("DROP RULE %s ON %s", postgres.Quote(rule), table)
	return &fault.Error{What: fmt.Sprintf("table %s has rule %s for %s, which prevents recording outcomes", table, postgres.Quote(rule), event),
		Remedy: "do what the rule does in a trigger, and " + sql, SQL: sql}
}

// CheckSubscriptions refuses a table, or a partition, into which a subscription inserts rows: they would come
// out of the slot, too, although the relay of their own database publishes them.
func (t Table) CheckSubscriptions(ctx context.Context, conn *pgx.Conn) error {
	var table, subscription string
	err := conn.QueryRow(ctx, `select given.name, s.subname from pg_catalog.pg_subscription_rel r join pg_catalog.pg_subscription s on s.oid = r.srsubid, `+given+`
		where s.subenabled and r.srrelid in `+tree("given.oid")+`
		order by given.number, 2 limit 1`, names(t.All())).Scan(&table, &subscription)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("look for subscriptions of %s: %w", t, err)
	}
	sql := fmt.Sprintf("ALTER SUBSCRIPTION %s DISABLE", postgres.Quote(subscription))
	return &fault.Error{What: fmt.Sprintf("subscription %s inserts rows into table %s: the relay would publish events that another database's relay publishes", postgres.Quote(subscription), table),
		Remedy: "once nobody writes to the other database any more, " + sql, SQL: sql}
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
	ids, headers, statuses, times := idTypes, headerTypes, statusTypes, timeTypes
	if t.Columns.AsIs {
		ids, headers, statuses, times = slices.Concat(ids, []string{"character"}), payloadTypes, nil, slices.Concat(times, []string{"bigint", "integer"})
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

// OwnTables are those of the relay's own tables without which no relay works. Relays of one schema share them: each
// row has the slot of its relay.
var OwnTables = postgres.RequiredOwnTables()

// ownTables are their names, quoted for SQL.
func (t Table) ownTables() (quoted []string) {
	for _, name := range OwnTables {
		quoted = append(quoted, t.Kept(name))
	}
	return quoted
}

// requiredTables are they and the secrets, of which each schema has one, quoted for SQL.
func (t Table) requiredTables() []string {
	quoted := t.ownTables()
	if t.Columns.AsIs {
		quoted = append(quoted, t.Kept(postgres.FailuresTable))
	}
	for _, one := range t.All() {
		quoted = append(quoted, one.own("outbox_relay_secret"))
	}
	return quoted
}

// Own is the name of one of the relay's own tables in a statement that people are to paste. It is quoted
// only where a schema was given, which may need it.
func (t Table) Own(name string) string {
	if schema := cmp.Or(t.OwnSchema, t.Schema); schema == "public" || schema == "outbox_relay" {
		return schema + "." + name
	}
	return t.own(name)
}

// CheckOwnTables checks that the relay's own tables exist, and that they and the retry function are those
// of this release. An older release is recognized by what its last migrations lack: the column refused_at,
// and a retry function that calls outbox_relay_ask.
func (t Table) CheckOwnTables(ctx context.Context, conn *pgx.Conn) error {
	var retry []string
	for _, one := range t.All() {
		retry = append(retry, one.retryFunction()+"(text[])")
	}
	var absent, older *string
	err := conn.QueryRow(ctx, `select (select name from unnest($1::text[]) with ordinality as own(name, number)
			where pg_catalog.to_regclass(name) is null order by number limit 1),
		coalesce((select 'table ' || $2::text where not exists (select from pg_catalog.pg_attribute
				where attrelid = pg_catalog.to_regclass($2) and attname = 'refused_at' and not attisdropped)),
			(select 'function ' || f.name from unnest($3::text[]) as f(name) join pg_catalog.pg_proc on oid = pg_catalog.to_regprocedure(f.name)
				where prosrc not like '%outbox_relay_ask%' limit 1))`, t.requiredTables(), t.Kept("outbox_relay_leftovers"), retry).Scan(&absent, &older)
	switch {
	case err != nil:
		return fmt.Errorf("look for the objects that migrate creates for %s: %w", t, err)
	case absent != nil:
		return &fault.Error{What: fmt.Sprintf("table %s does not exist", *absent), Remedy: "run `outbox-relay migrate`", Shell: "outbox-relay migrate"}
	case older != nil:
		return &fault.Error{What: *older + " was made by an earlier release", Remedy: "run `outbox-relay migrate` from this release", Shell: "outbox-relay migrate"}
	}
	return nil
}

// ErrNoRow says that the event's row is gone.
var ErrNoRow = errors.New("the row is gone")

// Fill reads the named columns of the event's row. It is for an event that was written to WAL before these
// columns were added to the publication, so that its Relation message did not list them. The values are in
// new memory. ErrNoRow: the application has deleted the row.
func (t Table) Fill(ctx context.Context, conn *pgx.Conn, e *event.Event, names []string) error {
	part := t.Parts([]string{string(e.ID)})[0]
	m, row := part.Table.Mapping(), &event.Event{}
	bound := binding.New(m.Columns, row)
	isMissing := func(name string) bool { return slices.Contains(names, name) }
	lacksMember := slices.ContainsFunc(m.Columns.PayloadColumns, isMissing)
	var list []string
	var dest []any
	for _, field := range bound.Fields {
		if isMissing(field.Name) || lacksMember && field.Usual == binding.Member {
			list, dest = append(list, m.Value(field)), append(dest, field.Value)
		}
	}
	switch err := conn.QueryRow(ctx, `select `+strings.Join(list, ", ")+` from `+m.Name+` e where `+m.IsAmong("$1"), m.Argument(part.IDs...)).Scan(dest...); {
	case errors.Is(err, pgx.ErrNoRows):
		return ErrNoRow
	case err != nil:
		return fmt.Errorf("read %s of event %s: %w", strings.Join(names, ", "), quote.Cut(string(e.ID)), err)
	}
	bound.Finish()
	read := m.Columns.Fields(row)
	for i, field := range m.Columns.Fields(e) {
		if isMissing(field.Name) || lacksMember && field.Usual == "payload" {
			*field.Value = *read[i].Value
		}
	}
	return nil
}

// HasPending reports whether a row is pending.
func (t Table) HasPending(ctx context.Context, conn *pgx.Conn) (bool, error) {
	return t.has(ctx, conn, " = 'pending'")
}

// HasOutcome reports whether a row says that its event was published or has failed.
func (t Table) HasOutcome(ctx context.Context, conn *pgx.Conn) (bool, error) {
	return t.has(ctx, conn, " <> 'pending'")
}

func (t Table) has(ctx context.Context, conn *pgx.Conn, comparison string) (found bool, err error) {
	for _, m := range t.All() {
		err := conn.QueryRow(ctx, `select exists (select from `+m.String()+` e where `+m.Mapping().State()+comparison+`)`).Scan(&found)
		if err != nil || found {
			return found, fault.Wrap(err, "look for rows of %s", m)
		}
	}
	return false, nil
}
