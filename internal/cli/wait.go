package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

func newWaitCommand(std streams) *cobra.Command {
	return &cobra.Command{
		Use:   "wait",
		Short: "wait until every event committed so far is published or parked",
		Long: "It takes at least OUTBOX_CONFIRM_DELAY, and fails at problems that waiting doesn't resolve.\n" +
			"It also waits for a relay that isn't running, so give a script a time limit.",
		Example: "timeout 60 outbox-relay wait && echo 'caught up'",
		Args:    rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				return newAdmin(cfg, std).Wait(ctx)
			})
		},
	}
}
