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
func HidesRows(ctx context.Context, conn *pgx.Conn, table string) bool {
	isActive, _ := Value[bool](ctx, conn, `select pg_catalog.row_security_active(pg_catalog.to_regclass($1)) is true`, table)
	return isActive
}
