package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
	"outbox-relay/internal/ops"
)

// newHealthcheckCommand serves images that have no shell and no HTTP client.
func newHealthcheckCommand(std streams) *cobra.Command {
	return &cobra.Command{
		Use:     "healthcheck",
		Short:   "ask the relay on this machine whether it is healthy",
		Example: "OUTBOX_HTTP_ADDR=127.0.0.1:9090 outbox-relay healthcheck",
		Args:    rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			cfg, _, err := loadConfigOrFallback(std)
			if err != nil {
				return err
			}
			return runUntilSignal(cfg, func(ctx context.Context, cfg config.Config) error {
				return ops.Healthcheck(ctx, cfg.HTTP.Addr)
			})
		},
	}
}
