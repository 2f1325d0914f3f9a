package cli

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
	"outbox-relay/internal/postgres/dsn"
	"outbox-relay/migrations"
	"outbox-relay/outbox"
	"outbox-relay/relay"
)

func newMigrateCommand(std streams) *cobra.Command {
	var printOnly, partitioned bool
	var roles outbox.Roles
	cmd := &cobra.Command{
		Use:   "migrate",
		Short: "create or update the outbox table, its publication and the relay's tables",
		Args:  rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			cfg, err := loadConfig(printOnly)
			if err != nil {
				return err
			}
			return runUntilSignal(cfg, func(ctx context.Context, cfg config.Config) error {
				if printOnly {
					return printMigrations(cfg, partitioned, roles, std)
				}
				return applyMigrations(ctx, cfg, partitioned, roles, std)
			})
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&partitioned, "partitioned", false, "create the table partitioned by time")
	flags.StringVar(&roles.Relay, "grant-relay", "", "grant the relay's `ROLE` exactly the privileges it needs")
	flags.StringVar(&roles.Writer, "grant-writer", "", "grant the application's `ROLE` the privilege to insert events")
	flags.BoolVar(&printOnly, "print", false, "print the SQL instead; needs no database")
	return cmd
}

// migrationTarget returns the outbox that `migrate` creates or updates for this table.
func migrationTarget(table outbox.Table) migrations.Target {
	return migrations.Target{Schema: table.Schema, Table: table.Name, Publication: table.Publication,
		Columns: table.Columns.Extra, Names: table.Columns.Names}
}

// applyMigrations checks for faults that migrations can't fix, migrates, and then checks the table as the
// first run of the relay would, so that its faults are reported here.
func applyMigrations(ctx context.Context, cfg config.Config, partitioned bool, roles outbox.Roles, std streams) error {
	url, err := cfg.Relay.Postgres()
	if err != nil {
		return err
	}
	server, err := dsn.Parse(url)
	if err != nil {
		return fmt.Errorf("OUTBOX_POSTGRES_URL %w", err)
	}
	out, bars := openTerminal(std.err)
	conn, err := pgx.ConnectConfig(ctx, server)
	if err != nil {
		return relay.ExplainConnect(err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	tables, err := cfg.Relay.Table.ToMigrate(ctx, conn)
	if err != nil {
		return err
	}
	for _, table := range tables {
		if err := table.CheckBefore(ctx, conn); err != nil {
			return err
		}
		target := migrationTarget(table)
		target.Partitioned = partitioned
		target.Grant = func(ctx context.Context) error {
			if _, err := table.Inspect(ctx, conn); err != nil {
				return err
			}
			return table.Grant(ctx, conn, roles, cfg.Relay.Housekeeping.Uses())
		}
		if err := migrateWithProgress(ctx, server, target, newLogger(cfg.Log, out), bars); err != nil {
			return err
		}
	}
	return nil
}

// migrateWithProgress migrates, with a progress bar where there is a terminal; bars is nil where there is none.
// migrations.Up reports its first step with nothing done: that creates the bar.
func migrateWithProgress(ctx context.Context, server *pgx.ConnConfig, target migrations.Target, log *slog.Logger, bars func(string, int) relay.Bar) error {
	var bar relay.Bar
	step := func(done, total int) {
		switch {
		case bar != nil:
			bar.Set(done)
		case bars != nil && total > 0:
			bar = bars("migrating", total)
		}
	}
	defer func() {
		if bar != nil {
			bar.End()
		}
	}()
	return migrations.Up(ctx, server, target, log, step)
}

// printMigrations prints the SQL of migrate, file by file in the order in which it has to be run, for those
// who apply it by psql, and the privileges of the roles. It needs no connection.
func printMigrations(cfg config.Config, partitioned bool, roles outbox.Roles, std streams) error {
	var sql strings.Builder
	for _, table := range cfg.Relay.Table.Exact() {
		target := migrationTarget(table)
		target.Partitioned = partitioned
		rendered, err := migrations.Render(target)
		if err != nil {
			return err
		}
		for i, file := range rendered {
			if i == len(rendered)-1 { // the last file publishes the table
				for _, statement := range table.GrantStatements(roles, cfg.Relay.Housekeeping.Uses(), nil) {
					fmt.Fprintf(&sql, "%s;\n", statement)
				}
			}
			fmt.Fprintf(&sql, "-- %s\n\n%s\n", file.Name, file.SQL)
		}
	}
	return std.printResult(sql.String())
}
