package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

func newDropCommand(std streams) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:     "drop SLOT",
		Short:   "remove a relay for good: slot, publication and checkpoint",
		Long:    "It asks nothing. It leaves the table, its rows, the stream, and a publication that others share.",
		Example: "outbox-relay drop retired_slot --env-file retired.env",
		RunE: func(cmd *cobra.Command, args []string) error {
			// The configuration names the slot, too. The argument confirms which relay is meant.
			if len(args) != 1 {
				return newUsageError(cmd, "pass the slot's name")
			}
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				return newAdmin(cfg, std).Drop(ctx, args[0], force)
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "drop it even if this deletes the only copy of parked or skipped events,\nor leaves published rows unmarked")
	return cmd
}
