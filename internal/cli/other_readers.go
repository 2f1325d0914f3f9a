package cli

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/config"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/readers"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/migrations"
)

// otherReadersTimeout is the longest that the check of other readers delays migrate.
const otherReadersTimeout = 3 * time.Second

// checkOtherReaders opens a connection of its own, since a timeout would break the command's. Without a URL, it finds nothing.
func checkOtherReaders(ctx context.Context, cfg config.Config) ([]*fault.Error, error) {
	if cfg.Relay.Postgres == nil {
		return nil, nil
	}
	url, err := cfg.Relay.Postgres()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, otherReadersTimeout)
	defer cancel()
	conn, err := endpoints.ConnectCommand(ctx, url, map[string]string{"lock_timeout": postgres.ShortLockWait, "jit": "off"})
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(ctx) }()
	return readers.Check(ctx, conn, cfg.Relay.Table)
}

// subscribersReadyFlag lets migrate add columns that a subscription may receive.
const subscribersReadyFlag = "subscribers-ready"

// newSubscriberCheck returns migrate's check for these outboxes. goOn says how to use subscribersReadyFlag.
func newSubscriberCheck(tables []outbox.Table, goOn string) *migrations.SubscriberCheck {
	return &migrations.SubscriberCheck{
		Slot: tables[0].Slot,
		Remedy: "first prepare each subscribing database, using this release of outbox-relay: " + readers.DescribeSubscriberSteps(tables) +
			". Then, or if no subscription has this publication, " + goOn,
	}
}

// logOtherReaders makes the check for migrate.
func logOtherReaders(ctx context.Context, cfg config.Config, log *slog.Logger) {
	warnings, err := checkOtherReaders(ctx, cfg)
	for _, w := range warnings {
		log.Warn("the database has other readers of WAL", "reason", w.What, "remedy", w.Remedy)
	}
	if err != nil {
		log.Info("other readers of WAL were not checked", "error", err, "remedy", "see "+readers.Page)
	}
}

// formatOtherReaders returns the result of the check as lines that each begin with prefix.
func formatOtherReaders(warnings []*fault.Error, failure error, prefix string) string {
	var text strings.Builder
	for _, w := range warnings {
		fmt.Fprintf(&text, "\n%sWarning: %s.\n", prefix, quote.Line(w.What))
		fmt.Fprintf(&text, "%s    Remedy: %s\n", prefix, quote.Line(w.Remedy))
	}
	if failure != nil {
		reason := strings.Join(strings.Fields(fault.Of(failure).What), " ") // pgx gives each attempt a line
		fmt.Fprintf(&text, "\n%sOther readers of WAL were not checked (%s). If the database has any, see %s\n", prefix, quote.Line(reason), readers.Page)
	}
	return text.String()
}
