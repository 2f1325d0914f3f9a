package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// IsApplicationRole reports whether the session's role may be the application's: it can insert into the outbox, or policies restrict it in a
// table outside the publication. No line to paste gives such a role more privileges. If the statement fails, the role counts as one.
func IsApplicationRole(ctx context.Context, conn *pgx.Conn, outbox, publication string) bool {
	found, err := Value[bool](ctx, conn, `select exists (select from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = relnamespace
		where relkind in ('r', 'p') and case
			when array[nspname::text, relname::text] = pg_catalog.parse_ident($1) then pg_catalog.has_any_column_privilege(c.oid, 'INSERT')
			else relrowsecurity and relname !~ '^outbox_relay_' and pg_catalog.has_any_column_privilege(c.oid, 'SELECT') and not exists (
				select from pg_catalog.pg_publication_rel join pg_catalog.pg_publication p on p.oid = prpubid where prrelid = c.oid and pubname = $2) end)`,
		outbox, publication)
	return found || err != nil
}

// HidesRows reports whether row level security applies to the session in a table, which is quoted for SQL. Its rows must not be read then: a policy
// can fail without the application's settings. The caller's next statement reports an error.
func HidesRows(ctx context.Context, conn Queryer, table string) bool {
	isActive, _ := Value[bool](ctx, conn, `select pg_catalog.row_security_active(pg_catalog.to_regclass($1)) is true`, table)
	return isActive
}

// HasByDefault returns the condition that default privileges give a role one of the privileges on a table like this one.
// role is SQL for an OID, privileges is a list of literals, and table names a row of pg_class.
func HasByDefault(role, privileges, table string) string {
	return `exists (select from pg_catalog.pg_default_acl, pg_catalog.aclexplode(defaclacl) as by_default
            where defaclobjtype = 'r' and defaclnamespace in (0, ` + table + `.relnamespace)
                and pg_catalog.pg_has_role(defaclrole, ` + table + `.relowner, 'member')
                and by_default.grantee = ` + role + ` and by_default.privilege_type in (` + privileges + `))`
}

// IsAPIRole returns the condition that a role looks like one that an HTTP API switches to: default privileges give it new tables
// or sequences like this one, and no login role inherits it or begins its sessions with it. Login roles that have the owner's privileges anyway don't count.
// role is SQL for an OID, and table names a row of pg_class. inbox/inbox.sql has the same rule.
func IsAPIRole(role, table string) string {
	return `(exists (select from pg_catalog.pg_roles where oid = ` + role + ` and oid <> ` + table + `.relowner and not rolreplication)
            and exists (select from pg_catalog.pg_default_acl, pg_catalog.aclexplode(defaclacl) as by_default
                where defaclobjtype in ('r', 'S') and defaclnamespace in (0, ` + table + `.relnamespace)
                    and pg_catalog.pg_has_role(defaclrole, ` + table + `.relowner, 'member') and by_default.grantee = ` + role + `)
            and not exists (select from pg_catalog.pg_db_role_setting where 'role=' || pg_catalog.pg_get_userbyid(` + role + `) = any (setconfig))
            and not exists (select from pg_catalog.pg_roles as login
                where login.rolcanlogin and pg_catalog.pg_has_role(login.oid, ` + role + `, 'usage')
                    and (login.oid = ` + role + ` or not pg_catalog.pg_has_role(login.oid, ` + table + `.relowner, 'usage'))))`
}

// HasColumnGrant is like HasByDefault, for a grant on a column of the table. Default privileges give none, so it shows that the role is meant.
func HasColumnGrant(role, privileges, table string) string {
	return `exists (select from pg_catalog.pg_attribute, pg_catalog.aclexplode(attacl) as on_column
            where attrelid = ` + table + `.oid and not attisdropped and on_column.grantee = ` + role + ` and on_column.privilege_type in (` + privileges + `))`
}

// MayReadCatalogs reports whether the role may read these tables or views of pg_catalog. Some services revoke them.
func MayReadCatalogs(ctx context.Context, on Queryer, names ...string) (bool, error) {
	return Value[bool](ctx, on, `select bool_and(pg_catalog.has_any_column_privilege('pg_catalog.' || name, 'SELECT')) from unnest($1::text[]) as name`, names)
}
