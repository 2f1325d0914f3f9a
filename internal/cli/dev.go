package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/cli/dev"
	"outbox-relay/internal/config"
	"outbox-relay/internal/relay"
)

func newDevCommand(build Build, std streams) *cobra.Command {
	var asJSON, yes bool
	cmd := &cobra.Command{
		Use:     "dev",
		Short:   "for development and tests: migrate, relay and print each event",
		Long:    "It continues after tables, database or stream were reset, and leaves no slot behind.\nIt refuses a database or a stream that `outbox-relay run` has used.",
		Example: "OUTBOX_POSTGRES_URL=postgres://localhost/app outbox-relay dev\noutbox-relay dev --json > events.jsonl",
		Args:    rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			cfg, err := loadConfig(std.err, false)
			if err != nil {
				return err
			}
			// Only the first signal counts: timeout(1) and some test runners send two, and the slot must still be dropped.
			stopped, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt, syscall.SIGHUP)
			defer stop()
			first := make(chan os.Signal, 1)
			defer context.AfterFunc(stopped, func() { first <- os.Interrupt })()
			return obey(first, cfg.Relay.Grace, func(ctx context.Context) error { return develop(ctx, cfg, asJSON, yes, build, std) })
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print a JSON object per line")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask before the first start on a table with rows")
	return cmd
}

// develop runs dev until a signal, or until nobody reads its output: a closed pipe must not leave the slot.
func develop(ctx context.Context, cfg config.Config, asJSON, yes bool, build Build, std streams) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	signal.Ignore(syscall.SIGPIPE)
	var debug slog.Handler
	if cfg.Log.Level == slog.LevelDebug {
		debug = newLogger(cfg.Log, std.err).Handler()
	}
	command := dev.Command{Config: cfg, NamesStream: strings.TrimSpace(os.Getenv("OUTBOX_STREAM")) != "", Out: dev.NewPrinter(asJSON, debug)}
	var port *os.File
	if cfg.HTTP.Addr != "" {
		var err error
		if port, command.Page, err = reservePort(cfg.HTTP.Addr); err != nil {
			return err
		}
		defer func() { _ = port.Close() }()
	}
	command.Confirm = func(ctx context.Context, facts string) error {
		if yes {
			return nil
		}
		return confirmDev(ctx, facts, std)
	}
	command.Migrate = func(ctx context.Context, log *slog.Logger) error {
		return applyMigrations(ctx, cfg, migrateOptions{}, log, nil)
	}
	command.Serve = func(ctx context.Context, cfg config.Config, log slog.Handler, created func(*relay.Relay)) error {
		return relayEvents(ctx, cfg, process{build: build, std: std, log: log, created: created,
			listen: func(string) (net.Listener, error) { return net.FileListener(port) }})
	}
	printing, endPrinting := context.WithCancel(context.WithoutCancel(ctx))
	var printer errgroup.Group
	printer.Go(func() error {
		defer stop()
		return command.Out.Run(printing, std.out)
	})
	err := command.Run(ctx)
	endPrinting()
	if unwritten := printer.Wait(); !errors.Is(unwritten, syscall.EPIPE) {
		return cmp.Or(err, unwritten)
	}
	return err
}

// reservePort listens for all relays of one dev, and returns the page's URL. If the address is in use, it takes a free port.
func reservePort(addr string) (port *os.File, url string, err error) {
	listener, err := listenHTTP(addr)
	host, _, _ := net.SplitHostPort(addr) // the configuration has checked it
	if errors.Is(err, syscall.EADDRINUSE) {
		listener, err = listenHTTP(net.JoinHostPort(host, "0"))
	}
	if err != nil {
		return nil, "", err
	}
	defer func() { _ = listener.Close() }()
	_, number, _ := net.SplitHostPort(listener.Addr().String())
	port, err = listener.(*net.TCPListener).File()
	return port, "http://" + net.JoinHostPort(cmp.Or(host, "localhost"), number), err
}

// confirmDev asks whether dev may work on what could be production.
func confirmDev(ctx context.Context, facts string, std streams) error {
	const risk = "dev publishes events from there, and may mark or delete rows"
	err := progress.Confirm(ctx, std.in, std.err, quote.Line(facts)+".\nA port-forward looks local, and "+risk+". Is this a development system?")
	if errors.Is(err, progress.ErrNoTerminal) {
		return fmt.Errorf("%s: %s: if this is a development system, pass --yes", facts, risk)
	}
	return err
}
