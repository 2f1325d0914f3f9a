package inspect

// This file finds the roles that can probably publish or lose events by accident.

import (
	"cmp"
	"context"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// unintendedRole is a role with the objects on which it has such privileges. All names are quoted where necessary.
type unintendedRole struct {
	Name      string
	Functions []string // the forms of outbox_emit that it may call
	CanInsert bool     // into the outboxes of all these
	Tables    []string // those of the relay that it may write
}

const writePrivileges = `'INSERT', 'UPDATE', 'DELETE', 'TRUNCATE'`

// unintendedRolesQuery takes an array with an item for each outbox in each of its first four parameters.
//
// migrate grants the relay and a named writer privileges on columns, which is how they are recognized. The writer of a table that is used
// as it is gets only SELECT that way. The role 0 is PUBLIC, for which the functions that test privileges count its own grants.
//
// Grants outlast the default privileges that made them. They still show in TRUNCATE, which no relay needs, for a role that can't log in.
var unintendedRolesQuery = `with outboxes as (select c.oid, c.relnamespace, c.relowner, c.relrowsecurity, n.oid as home, emit, versions
		from unnest($1::oid[], $2::name[], $3::name[], $4::name[]) as given (oid, home, emit, versions)
			join pg_class c using (oid) join pg_namespace n on n.nspname = given.home),
	granted as (select o.oid as outbox, acl.grantee, f.oid::regprocedure::text as function, null as own_table, can_insert
		from outboxes o join pg_proc f on f.proname = o.emit and f.pronamespace = o.home, aclexplode(f.proacl) acl,
			lateral (select has_any_column_privilege(acl.grantee, o.oid, 'INSERT') and (not o.relrowsecurity
				or exists (select from pg_roles where oid = acl.grantee and rolbypassrls)
				or exists (select from pg_policy, unnest(polroles) as admitted where polrelid = o.oid and polpermissive and polcmd in ('a', '*')
					and (admitted = 0 or pg_has_role(acl.grantee, admitted, 'usage'))))) as insertion (can_insert)
		where acl.grantee <> f.proowner and (not can_insert or ` + postgres.HasByDefault("acl.grantee", "'INSERT'", "o") + `)
		union all
		select o.oid, acl.grantee, null, c.oid::regclass::text, true
		from outboxes o join pg_class c on c.relname = any ($5::name[] || o.versions) and c.relnamespace = o.home, aclexplode(c.relacl) acl
		where acl.grantee <> c.relowner and acl.privilege_type in (` + writePrivileges + `) and has_schema_privilege(acl.grantee, o.home, 'USAGE')
			and (` + postgres.HasByDefault("acl.grantee", writePrivileges, "c") + `
				or acl.privilege_type = 'TRUNCATE' and not exists (select from pg_roles where oid = acl.grantee and rolcanlogin)))
	select case g.grantee when 0 then 'PUBLIC' else g.grantee::regrole::text end collate "C",
		array_remove(array_agg(distinct function), null), bool_and(can_insert), array_remove(array_agg(distinct own_table), null)
	from granted g join pg_class o on o.oid = g.outbox
	where not exists (select from pg_roles r where r.oid = g.grantee
			and (rolreplication or rolname = current_user or pg_has_role(r.oid, o.relowner, 'usage')))
		and not ` + postgres.HasColumnGrant("g.grantee", `'INSERT', 'UPDATE', case when $6::boolean then 'SELECT' end`, "o") + `
	group by g.grantee order by 1`

func readUnintendedRoles(ctx context.Context, conn *pgx.Conn, tables outbox.Table) ([]unintendedRole, error) {
	var oids []uint32
	var homes, functions, versions, ownTables []string
	for _, t := range tables.All() {
		oids = append(oids, t.Layout.OID)
		homes = append(homes, cmp.Or(t.OwnSchema, t.Schema))
		functions = append(functions, postgres.FunctionName("outbox_emit", t.Name))
		versions = append(versions, postgres.DerivedName("", t.Name, "_migrations"))
	}
	for _, own := range postgres.OwnTables {
		ownTables = append(ownTables, own.Name)
	}
	rows, _ := conn.Query(ctx, unintendedRolesQuery, oids, homes, functions, versions, ownTables, tables.Columns.AsIs)
	roles, err := pgx.CollectRows(rows, pgx.RowToStructByPos[unintendedRole])
	return roles, fault.Wrap(err, "read the privileges of other roles")
}

// FindUnintendedRoles returns one fault for all roles that may emit events or write the relay's tables only by default privileges, or
// that may emit and can't insert. The tables must have their layouts. The statements are only in the remedy's words, since such a role may be meant.
func FindUnintendedRoles(ctx context.Context, conn *pgx.Conn, tables outbox.Table) ([]*fault.Error, error) {
	roles, err := readUnintendedRoles(ctx, conn, tables)
	if len(roles) == 0 {
		return nil, err
	}
	var descriptions, statements []string
	for _, r := range roles {
		descriptions = append(descriptions, r.describe())
		if len(r.Functions) > 0 {
			statements = append(statements, "REVOKE EXECUTE ON FUNCTION "+strings.Join(r.Functions, ", ")+" FROM "+r.Name)
		}
		if len(r.Tables) > 0 { // SELECT stays, since the role may make backups
			statements = append(statements, "REVOKE INSERT, UPDATE, DELETE, TRUNCATE, TRIGGER ON "+strings.Join(r.Tables, ", ")+" FROM "+r.Name)
		}
	}
	return []*fault.Error{{What: strings.Join(descriptions, "; "),
		Remedy: "do this as the table's owner: if the application or the relay uses such a role, name it with `outbox-relay migrate --grant-writer ROLE` or --grant-relay; " +
			"for the other roles, see docs/privileges.md#an-http-api-on-public, and " + quote.Statement(strings.Join(statements, "; "))}}, nil
}

func (r unintendedRole) describe() string {
	var abilities []string
	switch {
	case !r.CanInsert:
		abilities = append(abilities, "may call outbox_emit although it can't insert events")
	case len(r.Functions) > 0:
		abilities = append(abilities, "may call outbox_emit, which ignores row level security, because default privileges let it insert")
	}
	if len(r.Tables) > 0 {
		abilities = append(abilities, "may write the relay's tables by default privileges or a GRANT ALL")
	}
	return "role " + r.Name + " " + strings.Join(abilities, ", and ")
}
