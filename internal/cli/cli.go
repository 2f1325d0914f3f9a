// Package cli only wires. cli.go has the commands and gives the parts of a process what the configuration
// says; arguments.go parses what follows a command; usage.go and completion.go work with the usage text;
// signals.go ends a process in order; memory.go bounds what it holds; version.go says which build it is. What
// the commands do is in package ops, and relaying is in package relay.
package cli

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/config"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/dsn"
	"outbox-relay/internal/progress"
	"outbox-relay/migrations"
	"outbox-relay/ops"
	"outbox-relay/outbox"
	"outbox-relay/relay"
	"outbox-relay/replication"
)

// Exit codes. They are part of the contract: systemd units and scripts depend on them.
const (
	exitOK    = 0 // done; for run also a stop whose grace was over, which the next start completes
	exitFatal = 1 // it failed, or the doctor has found a fault
	exitUsage = 2 // the configuration or the command line is wrong: a restart does not help
)

// usage is the text of help, and follows an unknown command. The variables of the configuration come from
// package config.
const usage = `outbox-relay publishes the events of a Postgres outbox table to NATS JetStream.

  outbox-relay [run]             relay until SIGTERM or SIGINT
  outbox-relay migrate           create or update the outbox table, its publication and the relay's tables
      --partitioned                create the table partitioned by time
      --grant-relay ROLE           grant the relay's role exactly the privileges it needs
      --grant-writer ROLE          grant the application's role the privilege to insert events
      --print                      print the SQL instead; needs no database
  outbox-relay status [--json]   show slot, checkpoint, stream and rows, and what is wrong;
                                 exit code 0 whatever it finds, as long as Postgres answers
  outbox-relay doctor [--json]   check Postgres and NATS, before and after going live, and show how to fix
                                 each problem; it changes nothing; exit code 1 if there is a fault
  outbox-relay wait              wait until every event committed so far is published or parked
  outbox-relay retry ID…         retry failed rows, after you fix the cause
  outbox-relay retry --all       retry all failed rows
  outbox-relay park ID [REASON]  mark the event at which the relay halted as failed, so that it continues
      --gone                       even if its row was deleted
  outbox-relay replay …          republish rows that are still in the table
      --from TIME, --to TIME       created_at in [from, to): RFC 3339, or a date in UTC
      --aggregate-type T           only this aggregate type
      --event-type T               only this event type
      --id ID                      only this row; can be repeated
      --table NAME                 rows of this table, if the relay has several; default: the first one
      --all                        every row, instead of the filters above
      --run NAME, --after ID       continue a replay: the same name gives a message the same id
      --dry-run                    only show what would be republished
      --yes                        do not ask
  outbox-relay adopt             continue in the existing stream after a move: rows restored in another
                                 Postgres cluster, or a stream that was renamed or copied
      --dry-run                    only show what it finds and would do
      --wait DURATION              take over only after no relay has published for this long (default 1m;
                                   a running relay can take 30s to stop)
      --ids-kept                   the restored rows have their old ids: don't check that
      --yes                        do not ask
  outbox-relay drop SLOT         remove a relay for good: slot, publication and checkpoint
      --force                      drop it even if this deletes the only copy of parked events
  outbox-relay healthcheck       ask the relay on this machine whether it is healthy
  outbox-relay completion SHELL  print the completions for bash, zsh or fish
  outbox-relay version           show version, commit and Go version
  outbox-relay help [COMMAND]    show this and all variables of the configuration, or one command
      --man                        as a manual page: outbox-relay help --man | man -l -
`

// Main runs the command line of the process, and exits. Its arguments are empty unless the linker set them.
func Main(linkedVersion, linkedCommit string) {
	version, commit = linkedVersion, linkedCommit
	debug.SetTraceback("crash") // a panic ends in SIGABRT, not in exitUsage
	os.Exit(run(os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// streams are the standard streams of the process. Results go to out; the log, progress and questions go to
// err.
type streams struct {
	in       io.Reader
	out, err io.Writer
}

// action is a command with its arguments bound.
type action struct {
	// do ends early when ctx does.
	do func(ctx context.Context, cfg config.Config, std streams) error
	// offline: it asks nothing of Postgres, and needs no URL.
	offline bool
}

// commands maps the name of a command to the function that parses its arguments, and refuses those that
// make no sense. help, version and completion are not among them: they have to work with a faulty configuration, too.
var commands = map[string]func(args []string) (action, error){
	"run":         plain(action{do: relayEvents}),
	"migrate":     parseMigrate,
	"status":      parseStatus,
	"doctor":      parseDoctor,
	"retry":       parseRetry,
	"park":        parsePark,
	"replay":      parseReplay,
	"adopt":       parseAdopt,
	"drop":        parseDrop,
	"healthcheck": plain(action{do: healthcheck}),
	"wait": plain(action{do: func(ctx context.Context, cfg config.Config, std streams) error {
		return admin(cfg, std).Wait(ctx)
	}}),
}

// run carries out one command and returns the exit code. The arguments are parsed before the configuration
// is read, so that a typing error in a command is the first thing that is reported.
func run(args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	// Two, since the second signal has a meaning of its own (see obey), and signal.Notify drops what does
	// not fit.
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, os.Interrupt)
	defer signal.Stop(signals)
	command, args := split(args)
	switch command {
	case "help":
		return help(args, stdout, stderr)
	case "version":
		fmt.Fprint(stdout, versionText())
		return exitOK
	case "completion":
		return complete(args, stdout, stderr)
	}
	parse := commands[command]
	if parse == nil {
		return unknown(command, stderr)
	}
	chosen, err := parse(args)
	if errors.Is(err, flag.ErrHelp) {
		fmt.Fprint(stdout, usageOf(command))
		return exitOK
	}
	if err != nil {
		fmt.Fprintf(stderr, "outbox-relay %s: %s: see `outbox-relay %[1]s --help`\n", command, err)
		return exitUsage
	}
	cfg, err := config.Load(chosen.offline)
	if err != nil {
		fmt.Fprintf(stderr, "outbox-relay: configuration errors:\n%s\n", err)
		return exitUsage
	}
	err = obey(signals, cfg.Relay.Grace, func(ctx context.Context) error { return chosen.do(ctx, cfg, streams{stdin, stdout, stderr}) })
	switch {
	// A relay can be stopped at any moment without a loss, so this is no failure.
	case errors.Is(err, errGrace) && command == "run":
		logger(cfg.Log, stderr).Warn("stopped before everything was published: the next start continues", "error", err)
		return exitOK
	case errors.Is(err, ops.ErrUsage):
		fmt.Fprintf(stderr, "outbox-relay: %s\n", err)
		return exitUsage
	// Where the log is JSON, its last line is, too.
	case err != nil && command == "run" && cfg.Log.JSON:
		logger(cfg.Log, stderr).Error("halted", "error", err)
		return exitFatal
	case err != nil:
		fmt.Fprintf(stderr, "outbox-relay: %s\n", err)
		return exitFatal
	}
	return exitOK
}

// split takes the command from the arguments. Without any it is run.
func split(args []string) (command string, rest []string) {
	if len(args) == 0 {
		return "run", nil
	}
	switch args[0] {
	case "-h", "-help", "--help":
		return "help", nil
	case "-v", "-version", "--version":
		return "version", nil
	}
	return args[0], args[1:]
}

// admin returns what the operator's commands work with. They create no stream, so the sink's configuration
// needs no identity of the Postgres cluster.
func admin(cfg config.Config, std streams) ops.Admin {
	return ops.Admin{
		Postgres: cfg.Relay.Postgres, Table: cfg.Relay.Table, Sink: cfg.Relay.Sink(replication.System{}), HTTP: cfg.HTTP.Addr,
		In: std.in, Out: std.out, Err: std.err,
	}
}

// relayEvents runs the relay and its HTTP server until ctx ends or one of them fails, and returns when both
// have ended. Warnings pass through a journal, from which the status page shows them.
func relayEvents(ctx context.Context, cfg config.Config, std streams) error {
	out, bars := terminal(std.err)
	journal := ops.NewJournal(logger(cfg.Log, out).Handler())
	log := slog.New(journal)
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		collectors.NewBuildInfoCollector())
	registry.MustRegister(buildInfo())
	relaying := cfg.Relay
	relaying.Sink = withinMemory(relaying.Sink, log)
	tracing, err := ops.StartTracing(ctx, buildVersion(), cfg.Subject, log)
	if err != nil {
		return err
	}
	if tracing != nil {
		defer tracing.Stop()
		relaying.Tracer = tracing
	}
	relaying.Bar = bars
	r := relay.New(relaying, log, relay.NewMetrics(registry))
	asked, table := admin(cfg, std), relaying.Table
	log.Info("outbox-relay", "version", buildVersion(), "table", postgres.Name(table.Schema, table.Name), "slot", table.Slot,
		"stream", asked.Sink.Stream.Name, "after_publish", string(table.Mode))
	if cfg.HTTP.Addr == "" {
		return r.Run(ctx)
	}
	// The relay starts after this, so an address that is in use is reported before any event is published.
	listener, err := net.Listen("tcp", cfg.HTTP.Addr)
	if err != nil {
		return fmt.Errorf("OUTBOX_HTTP_ADDR: %w: choose another address, or set it to an empty value to disable HTTP", err)
	}
	// While the relay drains its last events, probes and metrics still need an answer.
	serving, stop := context.WithCancel(context.WithoutCancel(ctx)) // the server outlasts the draining
	group, working := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer stop()
		return r.Run(working)
	})
	server := ops.NewServer(ops.Serving{
		Relay: r, Gatherer: registry, Journal: journal, Log: log, Admin: asked,
		Token: cfg.HTTP.Token, Debug: cfg.HTTP.Debug, Version: buildVersion(),
	})
	group.Go(func() error { return server.Run(serving, listener) })
	return group.Wait()
}

// target returns the outbox that `migrate` creates or updates for this table.
func target(table outbox.Table) migrations.Target {
	return migrations.Target{Schema: table.Schema, Table: table.Name, Publication: table.Publication,
		Columns: table.Columns.Extra, Names: table.Columns.Names}
}

// migrate checks what migrations can't put right, applies them, and then checks the table as the first run
// of the relay would, so that its faults are reported here.
func migrate(ctx context.Context, cfg config.Config, partitioned bool, roles outbox.Roles, std streams) error {
	url, err := cfg.Relay.Postgres()
	if err != nil {
		return err
	}
	server, err := dsn.Parse(url)
	if err != nil {
		return fmt.Errorf("OUTBOX_POSTGRES_URL %w", err)
	}
	out, bars := terminal(std.err)
	conn, err := pgx.ConnectConfig(ctx, server)
	if err != nil {
		return relay.ExplainConnect(err)
	}
	defer conn.Close(context.WithoutCancel(ctx))
	tables, err := cfg.Relay.Table.ToMigrate(ctx, conn)
	if err != nil {
		return err
	}
	for _, table := range tables {
		if err := table.CheckBefore(ctx, conn); err != nil {
			return err
		}
		target := target(table)
		target.Partitioned = partitioned
		target.Grant = func(ctx context.Context) error {
			if _, err := table.Inspect(ctx, conn); err != nil { // what the first run would find wrong
				return err
			}
			return table.Grant(ctx, conn, roles, cfg.Relay.Housekeeping.Uses())
		}
		if err := migrateShown(ctx, server, target, logger(cfg.Log, out), bars); err != nil {
			return err
		}
	}
	return nil
}

// migrateShown migrates, with a progress bar where there is a terminal; bars is nil where there is none.
// migrations.Up reports its first step with nothing done: that creates the bar.
func migrateShown(ctx context.Context, server *pgx.ConnConfig, target migrations.Target, log *slog.Logger, bars func(string, int) relay.Bar) error {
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
// who apply it by psql, and the rights of the roles. It needs no connection.
func printMigrations(cfg config.Config, partitioned bool, roles outbox.Roles, std streams) error {
	for _, table := range cfg.Relay.Table.Exact() {
		target := target(table)
		target.Partitioned = partitioned
		rendered, err := migrations.Render(target)
		if err != nil {
			return err
		}
		for i, file := range rendered {
			if i == len(rendered)-1 { // which publishes the table
				for _, statement := range table.GrantStatements(roles, cfg.Relay.Housekeeping.Uses(), nil) {
					fmt.Fprintf(std.out, "%s;\n", statement)
				}
			}
			fmt.Fprintf(std.out, "-- %s\n\n%s\n", file.Name, file.SQL)
		}
	}
	return nil
}

// healthcheck serves images that have no shell and no HTTP client: see ops.Healthcheck.
func healthcheck(ctx context.Context, cfg config.Config, _ streams) error {
	return ops.Healthcheck(ctx, cfg.HTTP.Addr)
}

// terminal returns the writer for the log and, if out is a terminal, a function that shows a progress bar
// below the log there. If it is not a terminal, bars is nil.
func terminal(out io.Writer) (log io.Writer, bars func(what string, total int) relay.Bar) {
	t := progress.Open(out)
	if t == nil {
		return out, nil
	}
	return t, func(what string, total int) relay.Bar { return t.Bar(what, total) }
}

func logger(cfg config.Log, w io.Writer) *slog.Logger {
	options := &slog.HandlerOptions{Level: cfg.Level}
	if cfg.JSON {
		return slog.New(slog.NewJSONHandler(w, options))
	}
	return slog.New(slog.NewTextHandler(w, options))
}
