package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/config"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/readers"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/migrations"
)

// migrateOptions are the flags that migrate has with and without --print.
type migrateOptions struct {
	partitioned      bool
	subscribersReady bool
	roles            outbox.Roles
}

// listTargets returns the target of each table.
func (o migrateOptions) listTargets(tables []outbox.Table) []migrations.Target {
	targets := make([]migrations.Target, len(tables))
	for i, table := range tables {
		targets[i] = migrationTarget(table)
		targets[i].Partitioned = o.partitioned
	}
	return targets
}

func newMigrateCommand(std streams) *cobra.Command {
	var printOnly bool
	var options migrateOptions
	cmd := &cobra.Command{
		Use:     "migrate",
		Short:   "create or update the outbox and the relay's tables",
		Example: "outbox-relay migrate --grant-relay relay --grant-writer app\noutbox-relay migrate --print > outbox.sql",
		Args:    rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			cfg, err := loadConfig(std.err, printOnly)
			if err != nil {
				return err
			}
			return runUntilSignal(cfg, func(ctx context.Context, cfg config.Config) error {
				if printOnly {
					return printMigrations(ctx, cfg, options, std)
				}
				out, terminal := openTerminal(std.err)
				return applyMigrations(ctx, cfg, options, newLogger(cfg.Log, out), terminal)
			})
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&options.partitioned, "partitioned", false, "create the table partitioned by time")
	flags.StringVar(&options.roles.Relay, "grant-relay", "", "grant the relay's `ROLE` exactly the privileges it needs")
	flags.StringVar(&options.roles.Writer, "grant-writer", "", "grant the application's `ROLE` the privilege to insert events")
	flags.BoolVar(&options.subscribersReady, subscribersReadyFlag, false, "add columns even if a subscription may receive them")
	flags.BoolVar(&printOnly, "print", false, "print the SQL instead; needs no database")
	return cmd
}

// migrationTarget returns the outbox that `migrate` creates or updates for this table.
func migrationTarget(table outbox.Table) migrations.Target {
	target := migrations.Target{Schema: table.Schema, Table: table.Name, Publication: table.Publication, OwnSchema: table.OwnSchema,
		Columns: table.Columns.Extra, Names: table.Columns.Names, AllowsUpdates: table.Columns.FollowsRows || table.Mode == outbox.Keep}
	switch {
	case table.Columns.AsIs:
		target.Columns = table.Columns.Required()
	case table.Columns.DueAt != "":
		target.Columns = append(slices.Clone(target.Columns), table.Columns.DueAt)
	}
	return target
}

// applyMigrations migrates each table in a transaction of its own. A fault of an additional table stops no other.
func applyMigrations(ctx context.Context, cfg config.Config, options migrateOptions, log *slog.Logger, terminal *progress.Terminal) error {
	url, err := cfg.Relay.Postgres()
	if err != nil {
		return err
	}
	conn, err := endpoints.ConnectCommand(ctx, url, nil)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	switch err := provenance.CheckForgottenVariables(ctx, conn, cfg.Relay.Table); {
	case err == nil, os.Getenv("OUTBOX_TABLE") != "":
	case errors.Is(err, provenance.ErrSameSlot):
		return err
	default:
		log.Warn("installing an additional outbox", "reason", fault.Of(err).What, "remedy", fault.Of(err).Remedy)
	}
	if err := checkTableIsIntended(ctx, conn, cfg); err != nil {
		return err
	}
	if err := cfg.Relay.Table.CheckQuotedPublication(ctx, conn); err != nil {
		return err
	}
	tables, err := cfg.Relay.Table.ToMigrate(ctx, conn)
	if err != nil {
		return err
	}
	wasInstalled, err := isInstalled(ctx, conn, tables[0])
	if err != nil {
		return err
	}
	if !wasInstalled {
		if err := checkAdditionalTables(ctx, conn, tables[0], tables[1:]); err != nil {
			return fmt.Errorf("nothing was installed: %w", err)
		}
	}
	targets := options.listTargets(tables)
	if !options.subscribersReady {
		check := newSubscriberCheck(tables, "run `outbox-relay migrate` here as the owner, with --"+subscribersReadyFlag+". See "+readers.Page)
		if err := check.Run(ctx, conn, targets); err != nil {
			return err
		}
	}
	logOtherReaders(ctx, cfg, log)
	var faults []error
	for i, table := range tables {
		target := targets[i]
		target.BeforeCommit = func(ctx context.Context, conn *pgx.Conn) error {
			return checkAndGrant(ctx, conn, table, options.roles, cfg.Relay.Housekeeping.Uses())
		}
		err := table.CheckBefore(ctx, conn)
		if err == nil {
			err = migrateWithProgress(ctx, conn.Config(), target, log, terminal)
		}
		faults = append(faults, err)
		if err != nil && (i == 0 || ctx.Err() != nil) { // the first table's schema has the tables that all share
			break
		}
	}
	if err := errors.Join(faults...); err != nil {
		return err
	}
	if options.roles != (outbox.Roles{}) {
		log.Info("privileges granted", "relay", options.roles.Relay, "writer", options.roles.Writer)
	}
	keepDumpsWorking(ctx, conn, tables[0], log)
	warnOfUnintendedRoles(ctx, conn, tables[0].WithTables(tables[1:]), log)
	if !wasInstalled {
		adviseOnSchemaTools(ctx, conn, tables[0], log)
	}
	return nil
}

// checkAdditionalTables finds the typos that would leave a first installation half done.
func checkAdditionalTables(ctx context.Context, conn *pgx.Conn, first outbox.Table, additional []outbox.Table) error {
	var faults []error
	for _, table := range additional {
		hasSchema, err := postgres.Value[bool](ctx, conn, `select exists (select from pg_catalog.pg_namespace where nspname = $1)`, table.Schema)
		if err != nil {
			return fault.Wrap(err, "look for the schema of %s", table)
		}
		if hasSchema || table.Schema == first.Schema { // the first table's schema is created with it
			faults = append(faults, table.CheckBefore(ctx, conn))
			continue
		}
		create := "CREATE SCHEMA " + postgres.Quote(table.Schema)
		faults = append(faults, &fault.Error{What: "schema " + postgres.Name(table.Schema) + " does not exist",
			Remedy: "check OUTBOX_TABLE; if it is right, first create the schema as the database's owner: " + create, SQL: create})
	}
	return errors.Join(faults...)
}

// isInstalled reports whether the relay's tables exist. It needs no privilege on their schema.
func isInstalled(ctx context.Context, conn *pgx.Conn, table outbox.Table) (bool, error) {
	exists, err := postgres.Value[bool](ctx, conn, `select exists (select from pg_catalog.pg_tables where schemaname = $1 and tablename = $2)`,
		cmp.Or(table.OwnSchema, table.Schema), postgres.CheckpointsTable)
	return exists, fault.Wrap(err, "look for the relay's tables")
}

// checkTableIsIntended refuses a first installation of the default table with an empty env file, as a failed init leaves it.
// That outbox would take the publication, and so block the one that the user wants.
func checkTableIsIntended(ctx context.Context, conn *pgx.Conn, cfg config.Config) error {
	if len(cfg.EmptyEnvFiles) == 0 || os.Getenv("OUTBOX_TABLE") != "" {
		return nil
	}
	table := cfg.Relay.Table
	if installed, err := isInstalled(ctx, conn, table); installed || err != nil {
		return err
	}
	return &fault.Error{What: "nothing was installed, since " + cfg.EmptyEnvFiles[0] + " sets no variable",
		Remedy: initHasFailed + "; for the built-in table, set OUTBOX_TABLE=" + table.Name}
}

// keepDumpsWorking lets the database's owner read the relay's tables, and names the other roles that can't dump them. It fails no migration.
func keepDumpsWorking(ctx context.Context, conn *pgx.Conn, table outbox.Table, log *slog.Logger) {
	table, err := table.Resolve(ctx, conn)
	if err == nil {
		err = inspect.GrantTrustedDumpRoles(ctx, conn, table)
	}
	found, notFound := inspect.FindDumpRoles(ctx, conn, table)
	for _, f := range found {
		log.Warn("backups can fail: a role can't dump the relay's tables", "reason", f.What, "remedy", f.PrintableRemedy())
	}
	if err = errors.Join(err, notFound); err != nil {
		log.Warn("backups can fail: a role can't dump the relay's tables", "error", err, "remedy", "run `outbox-relay doctor`")
	}
}

// warnOfUnintendedRoles names the roles that can publish or lose events by accident. It fails no migration.
func warnOfUnintendedRoles(ctx context.Context, conn *pgx.Conn, tables outbox.Table, log *slog.Logger) {
	var found []*fault.Error
	tables, err := tables.Resolve(ctx, conn)
	if err == nil {
		found, err = inspect.FindUnintendedRoles(ctx, conn, tables)
	}
	if err != nil {
		log.Warn("the privileges of other roles were not checked", "error", err, "remedy", "run `outbox-relay doctor`")
	}
	for _, f := range found {
		log.Warn("other roles can publish or lose events", "reason", f.What, "remedy", f.PrintableRemedy())
	}
}

// checkAndGrant checks a migrated table as a start of the relay would, and grants the roles their privileges.
func checkAndGrant(ctx context.Context, conn *pgx.Conn, table outbox.Table, roles outbox.Roles, uses outbox.Uses) error {
	inspected, err := table.InspectAsOwner(ctx, conn)
	if err != nil {
		return err
	}
	if err := inspect.CheckLargeObjectsIfAllowed(ctx, conn, inspected); err != nil {
		return err
	}
	if err := table.CheckPublication(ctx, conn); err != nil {
		return err
	}
	return table.Grant(ctx, conn, roles, uses)
}

// migrateWithProgress migrates, with a progress bar unless terminal is nil.
// migrations.Up reports its first step with nothing done: that creates the bar.
func migrateWithProgress(ctx context.Context, server *pgx.ConnConfig, target migrations.Target, log *slog.Logger, terminal *progress.Terminal) error {
	var bar *progress.Bar
	step := func(done, total int) {
		switch {
		case bar != nil:
			bar.Set(done)
		case terminal != nil && total > 0:
			bar = terminal.Bar("migrating", total)
		}
	}
	defer func() {
		if bar != nil {
			bar.End()
		}
	}()
	return migrations.Up(ctx, server, target, log, step)
}

// printMigrations prints the SQL of migrate, with the privileges of the roles. It connects only to warn of other readers.
func printMigrations(ctx context.Context, cfg config.Config, options migrateOptions, std streams) error {
	tables := cfg.Relay.Table.Exact()
	var check *migrations.SubscriberCheck
	if !options.subscribersReady {
		check = newSubscriberCheck(tables, "print this SQL again, with --"+subscribersReadyFlag)
	}
	script, err := migrations.Script(options.listTargets(tables), check, func(i int) []string {
		return tables[i].GrantStatements(options.roles, cfg.Relay.Housekeeping.Uses(), nil)
	})
	if err != nil {
		return err
	}
	if err := std.printResult(script); err != nil {
		return err
	}
	// The warnings are SQL comments, since a container with a terminal mixes standard error into the script.
	warnings, failure := checkOtherReaders(ctx, cfg)
	_, _ = io.WriteString(std.err, formatOtherReaders(warnings, failure, "-- "))
	return nil
}
