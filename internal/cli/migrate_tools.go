package cli

import (
	"cmp"
	"context"
	"log/slog"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// adviseOnSchemaTools says how to keep the application's schema tool away from a new installation. It fails no migration.
func adviseOnSchemaTools(ctx context.Context, conn *pgx.Conn, table outbox.Table, log *slog.Logger) {
	home := cmp.Or(table.OwnSchema, table.Schema)
	neighbours, err := inspect.FindNeighbours(ctx, conn, home, table.Name)
	if err != nil {
		log.Warn("schema tools were not checked", "error", err, "remedy", "see docs/frameworks.md")
		return
	}
	excluded := "the schema " + postgres.Name(home)
	guide := "docs/frameworks.md"
	if neighbours.ShareSchema {
		excluded = "the tables " + listInstalledTables(table)
		guide += "#if-the-outbox-is-in-public"
	}
	tool := neighbours.Tool
	switch {
	case tool != nil && (neighbours.ShareSchema || tool.ReadsAllSchemas):
		remedy := "before its next migration, exclude " + excluded + " with its setting " + tool.Setting
		if tool.Setting == "" {
			remedy = "it has no setting that excludes " + excluded + ", so check which of its commands are safe before you run one"
		}
		log.Warn("your schema tool can drop the relay's tables, or fail because of them", "tool", tool.Name, "remedy", remedy+"; see "+guide)
	case neighbours.ShareSchema || table.OwnSchema != "":
		log.Info("if you use a schema tool, keep it from dropping the relay's tables", "remedy", "exclude "+excluded+"; see "+guide)
	}
}

// listInstalledTables names the tables that migrate creates for this outbox.
func listInstalledTables(table outbox.Table) string {
	const shared = "outbox_relay_*"
	if table.Columns.AsIs {
		return shared
	}
	names := postgres.Name(postgres.VersionTable(table.Name)) + " and " + shared
	if table.Columns.Names != nil { // the application has created the outbox
		return names
	}
	return postgres.Name(table.Name) + ", " + names
}
