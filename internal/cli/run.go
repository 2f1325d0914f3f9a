package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/config"
	"outbox-relay/internal/postgres"
	"outbox-relay/ops"
	"outbox-relay/relay"
)

func newRunCommand(build Build, std streams) *cobra.Command {
	return &cobra.Command{
		Use:   "run",
		Short: "relay until SIGTERM or SIGINT; this is the default command",
		Args:  rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			return runRelay(build, std)
		},
	}
}

// runRelay relays until a signal or a fatal error, and decides how the process ends.
func runRelay(build Build, std streams) error {
	cfg, err := loadConfig(false)
	if err != nil {
		return err
	}
	err = runUntilSignal(cfg, func(ctx context.Context, cfg config.Config) error { return relayEvents(ctx, cfg, build, std) })
	log := newLogger(cfg.Log, std.err)
	switch {
	// A relay can be stopped at any moment without a loss, so this is no failure.
	case errors.Is(err, errGrace):
		log.Warn("stopped before everything was published: the next start continues", "error", err)
		return nil
	// If the log is JSON, its last line is, too.
	case err != nil && cfg.Log.JSON && !errors.Is(err, ops.ErrUsage):
		log.Error("halted", "error", err)
		return exitError{code: exitFatal}
	}
	return err
}

// relayEvents runs the relay and its HTTP server until ctx ends or one of them fails, and returns when both
// have ended. Warnings pass through a journal, from which the status page shows them.
func relayEvents(ctx context.Context, cfg config.Config, build Build, std streams) error {
	out, bars := openTerminal(std.err)
	journal := ops.NewJournal(newLogger(cfg.Log, out).Handler())
	log := slog.New(journal)
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		collectors.NewBuildInfoCollector())
	registry.MustRegister(newBuildMetric(build))
	relaying := cfg.Relay
	relaying.Sink = withinMemory(relaying.Sink, log)
	tracing, err := ops.StartTracing(ctx, build.Version, cfg.Subject, log)
	if err != nil {
		return err
	}
	if tracing != nil {
		defer tracing.Stop()
		relaying.Tracer = tracing
	}
	relaying.Bar = bars
	r := relay.New(relaying, log, relay.NewMetrics(registry))
	admin, table := newAdmin(cfg, std), relaying.Table
	log.Info("outbox-relay", "version", build.Version, "table", postgres.Name(table.Schema, table.Name), "slot", table.Slot,
		"stream", admin.Sink.Stream.Name, "after_publish", string(table.Mode))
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
		Relay: r, Gatherer: registry, Journal: journal, Log: log, Admin: admin,
		Token: cfg.HTTP.Token, Debug: cfg.HTTP.Debug, Version: build.Version,
	})
	group.Go(func() error { return server.Run(serving, listener) })
	return group.Wait()
}
