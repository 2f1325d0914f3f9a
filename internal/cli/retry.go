package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

func newRetryCommand(std streams) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:     "retry ID…",
		Short:   "retry parked events, after you fix the cause",
		Example: "outbox-relay retry 1042 1043\noutbox-relay retry --all",
		RunE: func(cmd *cobra.Command, ids []string) error {
			// A script whose list of ids is empty must not retry every row.
			if all == (len(ids) > 0) {
				return newUsageError(cmd, "pass either ids or --all")
			}
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				if all {
					return newAdmin(cfg, std).RetryEvery(ctx)
				}
				return newAdmin(cfg, std).RetryRows(ctx, ids)
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "retry all parked events; pass no ids.\nBefore you use it, delete the parked rows that must never be sent")
	return cmd
}
