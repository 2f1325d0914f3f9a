package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

const goneFlag = "gone"

func newParkCommand(std streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "park ID [REASON]",
		Short: "set aside the event at which the relay halts or waits",
		Long:  "The event is set aside with the status failed, until you retry it.",
		// Every word after the id except --gone belongs to the reason, even if it begins with a hyphen.
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && isHelpFlag(args[0]) {
				return cmd.Help()
			}
			id, reason, gone := parseParkArguments(args)
			if id == "" {
				return newUsageError(cmd, "pass an id and optionally a reason")
			}
			return runWithConfig(func(ctx context.Context, cfg config.Config) error {
				return newAdmin(cfg, std).Park(ctx, id, reason, gone)
			})
		},
	}
	cmd.Flags().Bool(goneFlag, false, "even if its row was deleted")
	return cmd
}

// parseParkArguments returns an empty id if there is none. An id that begins with a hyphen must follow "--".
func parseParkArguments(args []string) (id, reason string, gone bool) {
	var words []string
	protected := false
	for _, word := range args {
		switch {
		case protected:
			words, protected = append(words, word), false
		case word == "--"+goneFlag:
			gone = true
		case len(words) > 0 || !strings.HasPrefix(word, "-"):
			words = append(words, word)
		case word == "--":
			protected = true
		default:
			return "", "", false
		}
	}
	if len(words) == 0 {
		return "", "", false
	}
	return words[0], strings.Join(words[1:], " "), gone
}
