package inspect

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
)

// This file finds the roles whose pg_dump fails only because of the relay's tables. pg_dump must read every table, and
// one of the relay's has the secret that signs events.

// dumpRole can read all tables and sequences of the application, but not all of the relay.
type dumpRole struct {
	Name    string // quoted where necessary
	Trusted bool   // it owns the database and the outbox, so the secret lets it do nothing new
	Grants  string // the statements that let it dump
}

// The built-in table counts as the relay's, since migrate may have created it.
const dumpRolesQuery = `with relations as materialized (select c.oid, c.relnamespace, c.relkind, c.relname ~ '^outbox_relay_' or c.oid = $2::oid as is_ours
		from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = c.relnamespace
		where c.relkind in ('r', 'p', 'S') and not c.relispartition and c.relpersistence <> 't' and n.nspname !~ '^(pg_|information_schema$)')
	select r.oid::regrole::text,
		r.oid = (select datdba from pg_catalog.pg_database where datname = current_database()) and r.oid = (select relowner from pg_catalog.pg_class where oid = $1::oid),
		concat((select format('GRANT USAGE ON SCHEMA %s TO %s; ', string_agg(distinct relnamespace::regnamespace::text, ', '), r.oid::regrole)
				from relations where is_ours and not has_schema_privilege(r.oid, relnamespace, 'USAGE') having count(*) > 0),
			format('GRANT SELECT ON %s TO %s', closed.tables, r.oid::regrole))
	from pg_catalog.pg_roles r, lateral (select string_agg(format('%s.%I', c.relnamespace::regnamespace, relname), ', ' order by relname) as tables
			from relations join pg_catalog.pg_class c using (oid)
			where is_ours and not (has_schema_privilege(r.oid, c.relnamespace, 'USAGE') and has_table_privilege(r.oid, c.oid, 'SELECT'))) closed
	where r.rolcanlogin and closed.tables is not null and exists (select from relations where not is_ours and relkind <> 'S')
		and not exists (select from relations where not is_ours and not (has_schema_privilege(r.oid, relnamespace, 'USAGE') and has_table_privilege(r.oid, oid, 'SELECT')))
	order by 1`

// readDumpRoles takes a table with its layout.
func readDumpRoles(ctx context.Context, conn *pgx.Conn, t outbox.Table) ([]dumpRole, error) {
	var builtIn uint32
	if t.Columns.Names == nil && !t.Columns.AsIs {
		builtIn = t.Layout.OID
	}
	rows, _ := conn.Query(ctx, dumpRolesQuery, t.Layout.OID, builtIn)
	roles, err := pgx.CollectRows(rows, pgx.RowToStructByPos[dumpRole])
	return roles, fault.Wrap(err, "look for roles that dump the database")
}

// GrantTrustedDumpRoles lets the owner of both the database and the outbox dump again.
func GrantTrustedDumpRoles(ctx context.Context, conn *pgx.Conn, t outbox.Table) error {
	roles, err := readDumpRoles(ctx, conn, t)
	for _, r := range roles {
		if r.Trusted && err == nil {
			err = fault.Wrap(conn.PgConn().Exec(ctx, r.Grants).Close(), "let role %s dump the database", r.Name)
		}
	}
	return err
}

// FindDumpRoles describes the roles, with both remedies. It returns no fault if there are none.
func FindDumpRoles(ctx context.Context, conn *pgx.Conn, t outbox.Table) ([]*fault.Error, error) {
	roles, err := readDumpRoles(ctx, conn, t)
	if len(roles) == 0 {
		return nil, err
	}
	var names, grants []string
	for _, r := range roles {
		names = append(names, r.Name)
		grants = append(grants, r.Grants)
	}
	exclusion := "--exclude-table='*.outbox_relay_*'"
	sql := strings.Join(grants, "; ")
	return []*fault.Error{{What: fmt.Sprintf("pg_dump fails for %s, which can read the application's tables but not the relay's", strings.Join(names, ", ")),
		Remedy: "if such a role makes backups, pass " + exclusion +
			"; or, if it may read the secret that signs events, have the table's owner run " + quote.Statement(sql)}}, nil
}
