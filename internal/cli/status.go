package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

func newStatusCommand(std streams) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "status",
		Short:   "show slot, checkpoint, stream and rows, and what is wrong",
		Long:    "The exit code is 0 whatever it finds, as long as Postgres answers.",
		Example: "outbox-relay status --env-file outbox.env\noutbox-relay status --json | jq .problems",
		Args:    rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				return newAdmin(cfg, std).Status(ctx, asJSON)
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}
