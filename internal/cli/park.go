package cli

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

func newParkCommand(std streams) *cobra.Command {
	const goneFlag = "gone"
	cmd := &cobra.Command{
		Use:   "park ID [REASON]",
		Short: "mark the event at which the relay halted as failed, so that it continues",
		// Every word after the id except --gone belongs to the reason, even if it begins with a hyphen.
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && isHelpFlag(args[0]) {
				return cmd.Help()
			}
			words := slices.DeleteFunc(slices.Clone(args), func(word string) bool { return word == "--"+goneFlag })
			gone := len(words) < len(args)
			if len(words) == 0 || words[0] == "" || words[0][0] == '-' {
				return newUsageError(cmd, "pass an id and optionally a reason")
			}
			return runWithConfig(func(ctx context.Context, cfg config.Config) error {
				return newAdmin(cfg, std).Park(ctx, words[0], strings.Join(words[1:], " "), gone)
			})
		},
	}
	cmd.Flags().Bool(goneFlag, false, "even if its row was deleted")
	return cmd
}
