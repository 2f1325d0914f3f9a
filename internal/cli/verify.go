package cli

import (
	"context"
	"runtime/debug"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
	"outbox-relay/internal/ops"
)

func newVerifyCommand(std streams) *cobra.Command {
	var verify ops.Verify
	var times timeRange
	cmd := &cobra.Command{
		Use:     "verify",
		Short:   "compare the rows with the stream",
		Long:    "The exit code is 1 if it finds a fault.",
		Example: "outbox-relay verify --from 24h\noutbox-relay verify --repair --dry-run",
		Args:    rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				collectGarbageRarely()
				verify.ConfirmDelay = cfg.Relay.ConfirmDelay
				verify.From, verify.To = times.resolve(cfg.Relay.Table.Columns.Zone, std.err)
				return newAdmin(cfg, std).Verify(ctx, verify)
			})
		},
	}
	flags := cmd.Flags()
	times.addFlags(flags)
	flags.StringVar(&verify.Of, "table", "", "only the table `NAME`, if the relay has several")
	flags.BoolVar(&verify.JSON, "json", false, "print JSON")
	flags.BoolVar(&verify.Repair, "repair", false, "replay the rows whose messages are missing; with --from, even if the messages may just have expired or been consumed")
	flags.BoolVar(&verify.All, "all", false, "with --repair: replay every row without a message, unless it was published before the relay took over")
	flags.BoolVar(&verify.Force, "force", false, "with --repair: even if that pushes unread messages out of the stream")
	flags.BoolVar(&verify.AcceptGaps, "accept-gaps", false, "accept all gaps and wrong events up to now, so that status stops reporting them")
	flags.BoolVar(&verify.DryRun, "dry-run", false, "only show what --repair or --accept-gaps would do")
	flags.BoolVar(&verify.Yes, "yes", false, "do not ask")
	return cmd
}

// collectGarbageRarely trades memory for speed: verify keeps little, and each message that it parses is garbage at once.
func collectGarbageRarely() {
	debug.SetGCPercent(400)
	debug.SetMemoryLimit(min(debug.SetMemoryLimit(-1), 96<<20))
}
