package inspect

import (
	"context"
	"slices"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// SchemaTool is a tool that, by default, drops or stumbles over tables that its models don't have.
type SchemaTool struct {
	Name string
	// Setting is the tool's option that excludes tables; empty: it has none that is enough.
	Setting string
	// ReadsAllSchemas is true if a schema of its own doesn't keep a table away from the tool.
	ReadsAllSchemas bool

	// historyTable is the default name of the table in which the tool records its migrations.
	historyTable string
}

var schemaTools = []SchemaTool{
	{Name: "Doctrine", Setting: "schema_filter", ReadsAllSchemas: true, historyTable: "doctrine_migration_versions"},
	{Name: "MikroORM", Setting: "ignoreSchema or skipTables", ReadsAllSchemas: true, historyTable: "mikro_orm_migrations"},
	{Name: "Alembic", Setting: "include_name", historyTable: "alembic_version"},
	{Name: "Rails", Setting: "ignore_tables", historyTable: "ar_internal_metadata"},
	{Name: "Prisma", historyTable: "_prisma_migrations"},
	{Name: "Drizzle", historyTable: "__drizzle_migrations"},
}

// Neighbours describes the application's tables, as far as they matter to a new outbox.
type Neighbours struct {
	// ShareSchema is true if the outbox's schema has tables of the application.
	ShareSchema bool
	// Tool is the one that manages them, or nil if none was recognized. Some tools leave no trace in the database.
	Tool *SchemaTool
}

// FindNeighbours reads only the catalog. The outbox need not exist.
func FindNeighbours(ctx context.Context, conn postgres.Queryer, schema, outbox string) (Neighbours, error) {
	var historyTables []string
	for _, tool := range schemaTools {
		historyTables = append(historyTables, tool.historyTable)
	}
	var found Neighbours
	var existing []string
	err := conn.QueryRow(ctx, `select
			exists (select from pg_catalog.pg_class as c join pg_catalog.pg_namespace as n on n.oid = relnamespace
				where nspname = $1 and relkind in ('r', 'p') and not relispartition and relname <> all ($2) and not starts_with(relname, 'outbox_relay_')
					and not exists (select from pg_catalog.pg_depend where classid = c.tableoid and objid = c.oid and deptype = 'e')),
			array(select relname::text from pg_catalog.pg_class where relname = any ($3) and relkind = 'r')`,
		schema, []string{outbox, postgres.VersionTable(outbox)}, historyTables).Scan(&found.ShareSchema, &existing)
	i := slices.IndexFunc(schemaTools, func(tool SchemaTool) bool { return slices.Contains(existing, tool.historyTable) })
	if i >= 0 {
		found.Tool = &schemaTools[i]
	}
	return found, fault.Wrap(err, "look for the tables of a schema tool")
}
