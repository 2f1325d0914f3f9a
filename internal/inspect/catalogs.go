package inspect

import (
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// requiredCatalogs are those that every relay needs to start. CheckCatalogs adds more for some kinds of tables. The relay reads all other
// catalogs only to diagnose. TestEachCatalogCanBeWithheld compares this with what a relay does.
var requiredCatalogs = []string{
	"pg_attrdef", "pg_attribute", "pg_class", "pg_collation", "pg_inherits", "pg_namespace", "pg_partitioned_table", "pg_proc",
	"pg_publication", "pg_publication_namespace", "pg_publication_rel", "pg_replication_slots", "pg_rewrite", "pg_subscription_rel", "pg_type",
}

// CheckCatalogs returns a fault if the role may not read a catalog that a relay needs for these tables.
func CheckCatalogs(ctx context.Context, conn *pgx.Conn, tables outbox.Table) error {
	if err := checkReadable(ctx, conn, requiredCatalogs); err != nil {
		return err
	}
	if tables.Columns.AsIs {
		return checkReadable(ctx, conn, []string{"pg_depend", "pg_enum", "pg_index"})
	}
	rows, _ := conn.Query(ctx, `select nspname::text, relname::text from pg_catalog.pg_class c
		join pg_catalog.pg_namespace n on n.oid = c.relnamespace where relkind = 'p'`)
	partitioned, err := pgx.CollectRows(rows, pgx.RowToStructByPos[tableName])
	if err != nil {
		return fault.Wrap(err, "list the partitioned tables")
	}
	for _, table := range tables.All() {
		if slices.Contains(partitioned, tableName{table.Schema, table.Name}) {
			return checkReadable(ctx, conn, []string{"pg_depend"})
		}
	}
	return nil
}

type tableName struct{ Schema, Name string }

func checkReadable(ctx context.Context, conn *pgx.Conn, catalogs []string) error {
	var role string
	var denied []string
	err := conn.QueryRow(ctx, `select current_user, array(select 'pg_catalog.' || name from unnest($1::text[]) as name
		where not pg_catalog.has_table_privilege('pg_catalog.' || name, 'select'))`, catalogs).Scan(&role, &denied)
	if err != nil || len(denied) == 0 {
		return fault.Wrap(err, "read the privileges on the catalogs")
	}
	names := strings.Join(denied, ", ")
	grant := "GRANT SELECT ON " + names + " TO " + postgres.Quote(role)
	return &fault.Error{What: "role " + postgres.Name(role) + " may not read " + names + ", which the relay needs",
		Remedy: "as a superuser, run this in the relay's database: " + grant, SQL: grant}
}

// CheckLogicalMessages returns a fault if the role may not write logical messages. The function's signature depends on the version
// of Postgres.
func CheckLogicalMessages(ctx context.Context, conn *pgx.Conn) error {
	var role string
	var denied []string
	err := conn.QueryRow(ctx, `select current_user, array(select 'pg_catalog.' || oid::regprocedure::text from pg_catalog.pg_proc
		where proname = 'pg_logical_emit_message' and pronamespace = 'pg_catalog'::regnamespace and proargtypes[2] = 'text'::regtype
			and not pg_catalog.has_function_privilege(oid, 'execute'))`).Scan(&role, &denied)
	if err != nil || len(denied) == 0 {
		return fault.Wrap(err, "read the privilege to write logical messages")
	}
	grant := "GRANT EXECUTE ON FUNCTION " + strings.Join(denied, ", ") + " TO " + postgres.Quote(role)
	return &fault.Error{What: "role " + postgres.Name(role) + " may not call pg_logical_emit_message, which the relay needs to release followers and to sweep",
		Remedy: "as a superuser, run this in the relay's database: " + grant, SQL: grant}
}
