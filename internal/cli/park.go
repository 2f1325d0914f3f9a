package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

func newParkCommand(std streams) *cobra.Command {
	var gone bool
	cmd := &cobra.Command{
		Use:     "park ID [REASON]",
		Short:   "set aside the event at which the relay halts or waits",
		Long:    "The event stays parked until you retry it. An id or reason that begins with a hyphen must follow --.",
		Example: "outbox-relay park 1042 'its stream was retired'",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 || args[0] == "" {
				return newUsageError(cmd, "pass an id and optionally a reason")
			}
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				return newAdmin(cfg, std).Park(ctx, args[0], strings.Join(args[1:], " "), gone)
			})
		},
	}
	cmd.Flags().BoolVar(&gone, "gone", false, "park the event even if its row was deleted")
	return cmd
}
