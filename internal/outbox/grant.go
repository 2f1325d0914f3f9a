package outbox

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Roles are those that use an outbox. Empty: there is none, or somebody else grants it its rights.
type Roles struct {
	Relay  string // publishes events
	Writer string // inserts them
}

// Grant gives the roles what they need, and no more: as the owner of the table, which may also have the right to connect
// and to use the schema. It runs no GRANT for a privilege that a role was already granted.
func (t Table) Grant(ctx context.Context, conn *pgx.Conn, roles Roles, uses Uses) error {
	for _, role := range []string{roles.Relay, roles.Writer} {
		there, err := postgres.Value[bool](ctx, conn, `select $1 = '' or exists (select from pg_catalog.pg_roles where rolname = $1)`, role)
		if err != nil {
			return fmt.Errorf("look for role %s: %w", role, err)
		}
		if !there {
			sql := "CREATE ROLE " + postgres.Quote(role)
			if role == roles.Relay {
				sql += " LOGIN REPLICATION"
			}
			return &fault.Error{What: fmt.Sprintf("role %s does not exist", role),
				Remedy: "as a superuser, or another role that may create roles: " + sql, SQL: sql}
		}
	}
	layout, err := t.ReadLayout(ctx, conn)
	if err != nil {
		return err
	}
	for _, p := range t.privileges(roles, uses, layout.Columns) {
		granted, err := p.isGranted(ctx, conn)
		if err == nil && !granted {
			_, err = conn.Exec(ctx, p.statement())
		}
		if err != nil {
			return fmt.Errorf("%s: %w", p.statement(), err)
		}
	}
	return postgres.Each(ctx, conn, t.catalogGrants(roles.Writer)...)
}

// adoptedTableGrants is a query for the grants to the writer of an application's table: the sequences of its defaults, and its
// primary key for RETURNING.
const adoptedTableGrants = `select format('GRANT USAGE ON SEQUENCE %s TO %I', s.oid::regclass, writer)
        from pg_attrdef as d join pg_depend on classid = d.tableoid and objid = d.oid join pg_class as s on refclassid = s.tableoid and refobjid = s.oid
        where adrelid = outbox and case relkind when 'S' then not has_sequence_privilege(writer, s.oid, 'USAGE') end
        union
        select format('GRANT SELECT (%I) ON %s TO %I', attname, outbox, writer)
        from pg_constraint join pg_attribute on attrelid = conrelid and attnum = any (conkey)
        where conrelid = outbox and contype = 'p' and not has_column_privilege(writer, outbox, attnum, 'SELECT')`

// builtInTableGrants is the same for the built-in table: the columns that its trigger overwrites. Some ORMs name every column, with
// DEFAULT. Users may edit the trigger, and that of a partitioned table leaves created_at alone. The type 7 is BEFORE INSERT FOR EACH ROW.
const builtInTableGrants = `select format('GRANT INSERT (%I) ON %s TO %I', attname, outbox, writer)
        from pg_trigger join pg_proc as f on f.oid = tgfoid join pg_attribute on attrelid = tgrelid
        where tgrelid = outbox and tgtype = 7 and tgenabled in ('O', 'A') and not has_column_privilege(writer, outbox, attnum, 'INSERT')
            and attname::text in (select (regexp_matches(prosrc, '^    new[.]([a-z_]+) :?= ', 'gn'))[1])`

// catalogGrants returns a statement that grants the writer the privileges whose objects only the catalog knows.
func (t Table) catalogGrants(writer string) []string {
	if writer == "" {
		return nil
	}
	query := adoptedTableGrants
	if t.Columns.Names == nil {
		query = builtInTableGrants
	}
	return []string{"DO " + quote.Literal(`declare
    writer constant name := `+quote.Literal(writer)+`;
    outbox constant regclass := `+quote.Literal(t.String())+`;
    statement text;
begin
    for statement in
        `+query+`
    loop execute statement; end loop;
end`)}
}

// GrantStatements returns what Grant grants, for a table with these columns; nil: with all that it can have.
func (t Table) GrantStatements(roles Roles, uses Uses, columns map[string]bool) (statements []string) {
	for _, p := range t.privileges(roles, uses, columns) {
		statements = append(statements, p.statement())
	}
	return append(statements, t.catalogGrants(roles.Writer)...)
}

// privileges lists the privileges that the roles need; columns is as in GrantStatements.
func (t Table) privileges(roles Roles, uses Uses, columns map[string]bool) []privilege {
	onColumns := func(role, action string, names ...string) privilege {
		existing := slices.DeleteFunc(append([]string{}, names...), func(name string) bool { return name == "" || columns != nil && !columns[name] })
		return privilege{role, onTable, t.String(), []string{action}, existing}
	}
	var all []privilege
	for _, role := range []string{roles.Relay, roles.Writer} {
		all = append(all, privilege{role, onSchema, postgres.Quote(t.Schema), []string{"USAGE"}, nil})
	}
	if t.OwnSchema != "" {
		all = append(all, privilege{roles.Relay, onSchema, postgres.Quote(t.OwnSchema), []string{"USAGE"}, nil})
	}
	for _, g := range t.grants(uses) {
		switch g.kind {
		case "columns":
			all = append(all, onColumns(roles.Relay, "UPDATE", g.columns...))
		case "function", "partitions":
			all = append(all, privilege{roles.Relay, onFunction, g.name, []string{"EXECUTE"}, nil})
		default:
			all = append(all, privilege{roles.Relay, onTable, g.name, g.rights, nil})
		}
	}
	insert := onColumns(roles.Writer, "INSERT", t.insertedColumns()...)
	if t.Columns.AsIs { // all columns are the application's
		insert.columns = nil
	}
	all = append(all, insert, onColumns(roles.Writer, "SELECT", t.Columns.Name("id")))
	if len(t.Columns.Names) == 0 && !t.Columns.AsIs { // an outbox whose ids the application makes has no such function
		for _, payload := range []string{"text", "bytea"} {
			emit := t.own(t.ownName("outbox_emit")) + "(text, text, " + payload + ", text, jsonb)"
			all = append(all, privilege{roles.Writer, onFunction, emit, []string{"EXECUTE"}, nil})
		}
	}
	return slices.DeleteFunc(all, func(p privilege) bool { return p.role == "" || p.columns != nil && len(p.columns) == 0 })
}

// insertedColumns lists the columns of a managed table that the application fills.
func (t Table) insertedColumns() (names []string) {
	filled := []string{"version", "status"}
	if t.Columns.Names == nil { // by the trigger
		filled = append(filled, "id", "created_at")
	}
	for _, field := range t.Columns.Fields(&event.Event{}) {
		if !slices.Contains(filled, field.Usual) {
			names = append(names, field.Name)
		}
	}
	return names
}

// privilege is one GRANT statement.
type privilege struct {
	role    string
	kind    objectKind
	object  string   // quoted for SQL
	actions []string // such as SELECT; only one if there are columns
	columns []string // unquoted; nil: the whole object
}

// objectKind is the word that comes before an object's name in GRANT.
type objectKind string

const (
	onTable    objectKind = ""
	onSchema   objectKind = "SCHEMA "
	onFunction objectKind = "FUNCTION "
)

func (p privilege) statement() string {
	actions := strings.Join(p.actions, ", ")
	if p.columns != nil {
		quoted := make([]string, len(p.columns))
		for i, name := range p.columns {
			quoted[i] = postgres.Quote(name)
		}
		actions += " (" + strings.Join(quoted, ", ") + ")"
	}
	return "GRANT " + actions + " ON " + string(p.kind) + p.object + " TO " + postgres.Quote(p.role)
}

// isGranted reports whether the statement would change nothing. A privilege that the role has only through
// PUBLIC or another role doesn't count, unless we couldn't grant it anyway.
func (p privilege) isGranted(ctx context.Context, conn *pgx.Conn) (bool, error) {
	acls := `select relacl from pg_class where oid = @object::text::regclass`
	switch {
	case p.kind == onSchema:
		acls = `select nspacl from pg_namespace where oid = @object::text::regnamespace
			and (has_schema_privilege(oid, 'USAGE WITH GRANT OPTION') or not has_schema_privilege(@role::name, oid, 'USAGE'))`
	case p.kind == onFunction:
		acls = `select proacl from pg_proc where oid = @object::text::regprocedure`
	case p.columns != nil:
		acls = `select attacl from pg_attribute where attrelid = @object::text::regclass and attname = any (@columns::name[])`
	}
	return postgres.Value[bool](ctx, conn, `select not exists (select from (`+acls+`) as object (acl)
		where not @actions::text[] <@ array(select privilege_type from aclexplode(acl) where pg_get_userbyid(grantee) = @role::name))`,
		pgx.NamedArgs{"object": p.object, "role": p.role, "actions": p.actions, "columns": p.columns})
}
