package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

const (
	parkCommand = "park"
	goneFlag    = "gone"
)

func newParkCommand(std streams) *cobra.Command {
	var gone bool
	cmd := &cobra.Command{
		Use:   parkCommand + " ID [REASON]",
		Short: "set aside the event at which the relay halts or waits",
		Long: "The event stays parked until you retry it. An id that begins with a hyphen must follow --.\n" +
			"After the id, every word but --gone and --env-file belongs to the reason.",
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
	cmd.Flags().BoolVar(&gone, goneFlag, false, "park the event even if its row was deleted")
	return cmd
}

// protectReason puts "--" before the id and before each word of the reason. After the id, only --gone and --env-file
// are flags. An unknown flag before the id leaves no arguments, so that park asks for an id.
func protectReason(args []string) (protected []string) {
	hasID := false
	for len(args) > 0 {
		word := args[0]
		taken := 1
		switch {
		case countEnvFileWords(args) > 0:
			taken = countEnvFileWords(args)
		case word == "--"+goneFlag, !hasID && isHelpFlag(word):
		case word == "--" && (!hasID || countEnvFileWords(args[1:]) > 0):
			taken = min(2, len(args))
			hasID = true
		case hasID, !strings.HasPrefix(word, "-"):
			protected = append(protected, "--")
			hasID = true
		default:
			return nil
		}
		protected = append(protected, args[:taken]...)
		args = args[taken:]
	}
	return protected
}
