package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
	"outbox-relay/internal/ops"
)

func newShowCommand(std streams) *cobra.Command {
	var show ops.Show
	cmd := &cobra.Command{
		Use:     "show ID",
		Short:   "show an event's row, its message, and how far each consumer is",
		Example: "outbox-relay show 1042\noutbox-relay show --aggregate-id order-17",
		RunE: func(cmd *cobra.Command, ids []string) error {
			if len(ids) == 1 {
				show.ID = ids[0]
			}
			if len(ids) > 1 || (show.ID == "") == (show.AggregateID == "") {
				return newUsageError(cmd, "pass either one id or --aggregate-id")
			}
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				return newAdmin(cfg, std).Show(ctx, show)
			})
		},
	}
	cmd.Flags().StringVar(&show.AggregateID, "aggregate-id", "", "the newest events of the aggregate `X`; pass no id")
	cmd.Flags().BoolVar(&show.JSON, "json", false, "print JSON")
	return cmd
}
