package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

func newWaitCommand(std streams) *cobra.Command {
	return &cobra.Command{
		Use:     "wait",
		Short:   "wait until every event committed so far is published or parked",
		Example: "outbox-relay wait && echo 'caught up'",
		Args:    rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				return newAdmin(cfg, std).Wait(ctx)
			})
		},
	}
}
