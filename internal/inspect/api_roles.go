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

// apiRolesQuery finds the API roles that may write to the table $1 or its partitions, or call the function $2 in its schema. Row level
// security on a table shows that its owner has thought of them, and a grant on columns that the role is the application's.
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
	// The statement is only in the remedy's words, so that no script runs it before the application's role is named.
	return &fault.Error{
		What: "default privileges let roles that no login role inherits publish or read the events of " + table.String() + ": " + strings.Join(roles, ", ") +
			"; an HTTP API such as Supabase's uses such roles for its requests",
		Remedy: "as the table's owner, first name each of them that the application writes events with: `outbox-relay migrate --grant-writer ROLE`, " +
			"and run doctor again; for the others, " + quote.Statement(strings.Join(statements, "; ")),
	}
}
