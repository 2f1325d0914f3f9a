package cli

import (
	"context"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/repeat"
	"outbox-relay/internal/config"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops"
	"outbox-relay/replication"
)

// action is the work of a command. It ends early when ctx does.
type action func(ctx context.Context, cfg config.Config) error

// runWithConfig loads the configuration, and runs the action until it ends or a signal stops it.
func runWithConfig(std streams, do action) error {
	cfg, err := loadConfig(std.err, false)
	if err != nil {
		return err
	}
	return runUntilSignal(cfg, do)
}

// loadConfig reads the env files and the environment, and writes its warnings to log.
func loadConfig(log io.Writer, offline bool) (config.Config, error) {
	emptyPaths, err := loadEnvFiles(log, false)
	if err != nil {
		return config.Config{}, err
	}
	cfg, err := readEnvironment(offline)
	cfg.EmptyEnvFiles = emptyPaths
	return cfg, err
}

// readEnvironment returns the configuration. An offline command needs no URL of Postgres.
func readEnvironment(offline bool) (config.Config, error) {
	cfg, err := config.Load(offline)
	if err != nil {
		return cfg, newConfigError(err)
	}
	return cfg, nil
}

func newConfigError(err error) error {
	return exitError{exitUsage, "outbox-relay: configuration errors:\n" + err.Error()}
}

// runUntilSignal runs the action, and stops it at SIGTERM or SIGINT.
func runUntilSignal(cfg config.Config, do action) error {
	// The second signal has a meaning of its own (see obey), and signal.Notify drops signals that don't fit.
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGTERM, os.Interrupt)
	defer signal.Stop(signals)
	return obey(signals, cfg.Relay.Grace, func(ctx context.Context) error { return do(ctx, cfg) })
}

// printResult writes text to standard output.
func (s streams) printResult(text string) error {
	_, err := io.WriteString(s.out, text)
	return err
}

// newAdmin configures the operator's commands. They create no stream, so the sink's configuration
// needs no identity of the Postgres cluster.
func newAdmin(cfg config.Config, std streams) ops.Admin {
	return ops.Admin{
		Postgres: cfg.Relay.Postgres, Table: cfg.Relay.Table, Sink: cfg.Relay.Sink(replication.System{}), HTTP: cfg.HTTP.Addr,
		StayUp: cfg.Relay.StayUp, NoBackfill: !cfg.Relay.Backfill, BackfillAll: cfg.Relay.BackfillAll, Retention: cfg.Relay.Housekeeping.Retention,
		In: std.in, Out: std.out, Err: std.err,
	}
}

// openTerminal returns the writer for the log, and the terminal that shows progress bars below it. That is nil if out is no terminal.
func openTerminal(out io.Writer) (log io.Writer, _ *progress.Terminal) {
	terminal := progress.Open(out)
	if terminal == nil {
		return out, nil
	}
	return terminal, terminal
}

func newLogger(cfg config.Log, w io.Writer) *slog.Logger {
	if cfg.JSON {
		return slog.New(slog.NewJSONHandler(jsonWriter{w}, &slog.HandlerOptions{Level: cfg.Level, ReplaceAttr: formatAttr}))
	}
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: cfg.Level, ReplaceAttr: formatAttrForPeople}))
}

// formatAttrForPeople is formatAttr without the counts that people would mistake for a number of events or faults.
func formatAttrForPeople(groups []string, a slog.Attr) slog.Attr {
	if repeat.IsPollCount(a) {
		return slog.Attr{}
	}
	return formatAttr(groups, a)
}

// formatAttr returns an attribute as the log prints it.
func formatAttr(_ []string, a slog.Attr) slog.Attr {
	return invocation.AddEnvFilesToAttr(shortenAttr(a))
}

// shortenAttr cuts a long attribute of a log line, since it may have text from a row. A list keeps all its elements.
func shortenAttr(a slog.Attr) slog.Attr {
	switch value := a.Value.Any().(type) {
	case string:
		return slog.String(a.Key, quote.Shorten(value))
	case error:
		return slog.String(a.Key, quote.Shorten(fault.Text(value)))
	case []string:
		short := make([]string, len(value))
		for i, text := range value {
			short[i] = quote.Shorten(text)
		}
		return slog.Any(a.Key, short)
	}
	return a
}

// jsonWriter makes JSON safe for a terminal. Each write must be a whole record, as those of slog are.
type jsonWriter struct{ out io.Writer }

func (w jsonWriter) Write(record []byte) (int, error) {
	if _, err := io.WriteString(w.out, quote.JSON(string(record))); err != nil {
		return 0, err
	}
	return len(record), nil
}
