package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"outbox-relay/internal/config"
)

func newParkCommand(std streams) *cobra.Command {
	var gone bool
	var reason []string
	cmd := &cobra.Command{
		Use:   "park ID [REASON]",
		Short: "set aside the event at which the relay halts or waits",
		Long: "The event stays parked until you retry it. An id that begins with a hyphen must follow --.\n" +
			"After the id, every word but --gone and --env-file belongs to the reason.",
		Example: "outbox-relay park 1042 'its stream was retired'",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 || args[0] == "" {
				return newUsageError(cmd, "pass an id and optionally a reason")
			}
			var flags []string
			reason, flags = splitReason(args[1:])
			// Somebody who asks for help must not park the event with that word as its reason.
			if len(reason) == 1 && (reason[0] == "--help" || reason[0] == "-h") {
				return pflag.ErrHelp
			}
			return cmd.Flags().Parse(flags)
		},
		RunE: func(_ *cobra.Command, args []string) error {
			return runWithConfig(std, func(ctx context.Context, cfg config.Config) error {
				return newAdmin(cfg, std).Park(ctx, args[0], strings.Join(reason, " "), gone)
			})
		},
	}
	cmd.Flags().BoolVar(&gone, "gone", false, "park the event even if its row was deleted")
	cmd.Flags().SetInterspersed(false)
	return cmd
}

// splitReason separates the words after the id into the reason and the flags.
func splitReason(words []string) (reason, flags []string) {
	for i := 0; i < len(words); i++ {
		switch word := words[i]; {
		case word == "--gone", strings.HasPrefix(word, "--env-file="):
			flags = append(flags, word)
		case word == "--env-file" && i+1 < len(words):
			flags = append(flags, word, words[i+1])
			i++
		default:
			reason = append(reason, word)
		}
	}
	return reason, flags
}
