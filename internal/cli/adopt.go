package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
	"outbox-relay/ops"
)

func newAdoptCommand(std streams) *cobra.Command {
	adopt := ops.Adopt{In: std.in, Out: std.out, Err: std.err}
	var forgetsPublishers bool
	cmd := &cobra.Command{
		Use:   "adopt",
		Short: "continue in the existing stream after a move",
		Long:  "For rows restored in another Postgres cluster, or a stream that was renamed, copied or lost.",
		Args:  rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			return runWithConfig(func(ctx context.Context, cfg config.Config) error {
				if forgetsPublishers {
					return newAdmin(cfg, std).ForgetPublishers(ctx, adopt.DryRun, adopt.Yes)
				}
				adopt.Config, adopt.Log = cfg.Relay, newLogger(cfg.Log, std.err)
				return adopt.Run(ctx)
			})
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&adopt.DryRun, "dry-run", false, "only show what it finds and would do")
	flags.DurationVar(&adopt.Wait, "wait", time.Minute, "take over only after no relay has published for this `DURATION`\n(default 1m; a running relay can take 30s to stop)")
	flags.BoolVar(&adopt.IDsKept, "ids-kept", false, "the restored rows have their old ids: don't check that")
	flags.BoolVar(&adopt.StreamLost, "stream-lost", false, "the stream was deleted, or has lost messages: continue without them")
	flags.BoolVar(&forgetsPublishers, "forget-publishers", false, "only record that nobody else publishes to the stream any more")
	flags.BoolVar(&adopt.Yes, "yes", false, "do not ask")
	return cmd
}
