package cli

import (
	"context"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
	"outbox-relay/internal/ops"
	"outbox-relay/internal/recovery/adoption"
)

// adoptDecisions are flags of adopt. Most accept a risk, such as lost or repeated events. Those whose consent is 0 run a
// separate action, and must be used alone.
var adoptDecisions = []struct {
	flag    string
	consent adoption.Flags
	usage   string
}{
	{"stream-lost", adoption.StreamLost, "the stream was deleted, or has lost messages: continue without them"},
	{"stream-end", adoption.StreamEnd, "continue after the stream's last message; events can repeat"},
	{"skip-missed", adoption.SkipMissed, "continue without the rows that the slot has missed"},
	{"start-over", adoption.StartOver, "drop the slot, and begin with a new one; events can be lost"},
	{"publish-again", 0, "let changed variables publish rows that were published before, or are scheduled"},
	{"forget-publishers", 0, "only record that nobody else publishes to the stream any more"},
}

func newAdoptCommand(std streams) *cobra.Command {
	adopt := ops.Adopt{In: std.in, Out: std.out, Err: std.err}
	cmd := &cobra.Command{
		Use:     "adopt",
		Short:   "continue after a move or a restore",
		Long:    "For a database that was restored or moved, or a stream that was renamed, copied or lost.\nRun it without flags: it names those that it needs, says what it will do, and asks.",
		Example: "outbox-relay adopt --dry-run\noutbox-relay adopt --stream-lost --dry-run",
		Args:    rejectArguments,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var err error
			if adopt.Flags, err = readAdoptFlags(cmd); err != nil {
				return err
			}
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				if isFlagSet(cmd, "forget-publishers") {
					return newAdmin(cfg, std).ForgetPublishers(ctx, adopt.DryRun, adopt.Yes)
				}
				adopt.Config = cfg.Relay
				adopt.Log = newLogger(cfg.Log, std.err)
				if isFlagSet(cmd, "publish-again") {
					return adopt.PublishAgain(ctx)
				}
				return adopt.Run(ctx)
			})
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&adopt.DryRun, "dry-run", false, "only show what it finds and would do")
	flags.DurationVar(&adopt.Wait, "wait", adoption.DefaultSilence, "take over only after no relay has published for this `DURATION`\n(default 1m; a running relay can take 30s to stop)")
	flags.Bool("ids-kept", false, "the restored rows have their old ids: don't check that")
	for _, decision := range adoptDecisions {
		flags.Bool(decision.flag, false, decision.usage)
	}
	flags.BoolVar(&adopt.Yes, "yes", false, "do not ask")
	return cmd
}

// readAdoptFlags returns the harms that the command line accepts, or an error if its flags can't be combined.
func readAdoptFlags(cmd *cobra.Command) (adoption.Flags, error) {
	var flags adoption.Flags
	var names []string
	hasOwnJob := false
	for _, decision := range adoptDecisions {
		if isFlagSet(cmd, decision.flag) {
			flags |= decision.consent
			names = append(names, decision.flag)
			hasOwnJob = hasOwnJob || decision.consent == 0
		}
	}
	if hasOwnJob && len(names) > 1 {
		return 0, newUsageError(cmd, "pass only one of --"+names[0]+" and --"+names[len(names)-1])
	}
	if isFlagSet(cmd, "ids-kept") {
		flags |= adoption.IDsKept
	}
	return flags, nil
}

func isFlagSet(cmd *cobra.Command, name string) bool {
	isSet, _ := cmd.Flags().GetBool(name)
	return isSet
}
