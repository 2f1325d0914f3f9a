package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
	"outbox-relay/internal/ops"
)

// newReplayCommand only reads the flags. ops.Admin.Replay checks which of them make sense together.
func newReplayCommand(std streams) *cobra.Command {
	var replay ops.Replay
	var times timeRange
	cmd := &cobra.Command{
		Use:     "replay",
		Short:   "republish rows that are still in the table",
		Long:    "If it is interrupted, it prints the command that continues, with the values for --run and --after.",
		Example: "outbox-relay replay --id 1042\noutbox-relay replay --from 2h --event-type placed --dry-run",
		Args:    rejectArguments,
		RunE: func(*cobra.Command, []string) error {
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				replay.From, replay.To = times.resolve(cfg.Relay.Table.Columns.Zone, std.err)
				return newAdmin(cfg, std).Replay(ctx, replay)
			})
		},
	}
	flags := cmd.Flags()
	times.addFlags(flags)
	flags.StringVar(&replay.AggregateType, "aggregate-type", "", "only the aggregate type `T`")
	flags.StringVar(&replay.EventType, "event-type", "", "only the event type `T`")
	flags.StringArrayVar(&replay.IDs, "id", nil, "only the row with this `ID`; can be repeated")
	flags.StringVar(&replay.Of, "table", "", "rows of the table `NAME`, if the relay has several; default: the first one")
	flags.BoolVar(&replay.All, "all", false, "every row, instead of the filters above")
	flags.StringVar(&replay.Run, "run", "", "continue a replay: the same `NAME` gives a message the same id")
	flags.StringVar(&replay.After, "after", "", "continue after the row with this `ID`")
	flags.BoolVar(&replay.DryRun, "dry-run", false, "only show what would be republished")
	flags.BoolVar(&replay.Force, "force", false, "even if that pushes unread messages out of the stream, or no stream is known for a row")
	flags.BoolVar(&replay.Yes, "yes", false, "do not ask")
	return cmd
}
