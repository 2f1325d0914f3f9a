package inspect

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// apiRolesQuery finds the API roles that may write to the table $1 or its partitions, or call the function $2 in its schema. It skips
// tables with row level security, and roles with a grant on columns: both show that the access is intended.
var apiRolesQuery = `with outbox as (select * from pg_class where oid = $1),
	granted as (
		select grantee, 'ALL ON ' || string_agg(distinct c.oid::regclass::text, ', ') as privilege
		from pg_class c, aclexplode(relacl)
		where c.oid in ` + postgres.TableTree("$1::oid::regclass") + ` and not relrowsecurity and privilege_type = 'INSERT' group by grantee
		union all
		select grantee, 'EXECUTE ON FUNCTION ' || string_agg(f.oid::regprocedure::text, ', ' order by f.oid)
		from outbox, pg_proc f, aclexplode(proacl)
		where proname = $2 and pronamespace = outbox.relnamespace group by grantee)
	select grantee::regrole::text, array_agg(privilege order by privilege)
	from granted, outbox
	where ` + postgres.IsAPIRole("granted.grantee", "outbox") + ` and not ` + postgres.HasColumnGrant("granted.grantee", "'INSERT'", "outbox") + `
	group by grantee order by 1`

// CheckAPIRoles returns a fault if default privileges let a role that no login role inherits publish events of the built-in table.
// migrate leaves such a grant on an existing table, since the application may use that role.
func CheckAPIRoles(ctx context.Context, conn postgres.Queryer, table outbox.Table) error {
	if table.Columns.AsIs || table.Columns.Names != nil {
		return nil
	}
	var role string
	var roles, privileges, statements []string
	rows, _ := conn.Query(ctx, apiRolesQuery, table.Layout.OID, postgres.FunctionName("outbox_emit", table.Name))
	_, err := pgx.ForEachRow(rows, []any{&role, &privileges}, func() error {
		roles = append(roles, role)
		for _, privilege := range privileges {
			statements = append(statements, "REVOKE "+privilege+" FROM "+role)
		}
		return nil
	})
	if err != nil || len(roles) == 0 {
		return fault.Wrap(err, "read the privileges on %s", table)
	}
	// The REVOKE is only in the remedy's text. A script that ran it automatically could lock the application out.
	return &fault.Error{
		What: "these roles can publish events to " + table.String() + " through default privileges: " + strings.Join(roles, ", ") +
			"; they look like the roles of an HTTP API such as Supabase's",
		Remedy: "if the application writes events as one of these roles, run `outbox-relay migrate --grant-writer ROLE`, and run doctor again " +
			"for a new statement; otherwise, as the table's owner, " + quote.Statement(strings.Join(statements, "; ")),
	}
}
