package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
	"outbox-relay/internal/ops"
)

func newDoctorCommand(std streams) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "doctor",
		Short:   "check Postgres and NATS, and show how to fix each problem",
		Long:    "It changes nothing. The exit code is 1 if there is a fault.",
		Example: "outbox-relay doctor --env-file outbox.env",
		Args:    rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				return ops.Doctor{Config: cfg.Relay, Migrate: migrationTarget(cfg.Relay.Table), Out: std.out, HTTP: cfg.HTTP.Addr}.Run(ctx, asJSON)
			})
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}
