package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

// newCompletionCommand prints scripts that work in a bare shell. Cobra's own scripts don't: they need the
// package bash-completion, or a zsh that has run compinit.
func newCompletionCommand(std streams) *cobra.Command {
	return &cobra.Command{
		Use:     "completion SHELL",
		Short:   "print the completions for bash, zsh or fish",
		Example: "outbox-relay completion fish | source\nsource <(outbox-relay completion bash)",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch strings.Join(args, " ") {
			case "bash":
				return std.printResult(formatBashCompletion(cmd.Root()))
			case "zsh":
				return std.printResult(zshPreamble + formatBashCompletion(cmd.Root()))
			case "fish":
				return std.printResult(formatFishCompletion(cmd.Root()))
			}
			return exitError{exitUsage, "outbox-relay completion: pass bash, zsh or fish: source <(outbox-relay completion bash)"}
		},
	}
}

// zshPreamble lets zsh run the script for bash.
const zshPreamble = "autoload -U +X compinit && compinit -D\nautoload -U +X bashcompinit && bashcompinit\n"

func formatBashCompletion(root *cobra.Command) string {
	var b strings.Builder
	b.WriteString("_outbox_relay() {\n  local words=\n  case \"${COMP_WORDS[1]}\" in\n")
	for _, cmd := range root.Commands() {
		var words []string
		for _, flag := range listFlags(cmd) {
			words = append(words, "--"+flag.Name)
		}
		fmt.Fprintf(&b, "  %s) words=%q ;;\n", cmd.Name(), strings.Join(words, " "))
	}
	fmt.Fprintf(&b, "  esac\n  [ \"$COMP_CWORD\" = 1 ] && words=%q\n", strings.Join(listCommandNames(root), " "))
	b.WriteString("  COMPREPLY=($(compgen -W \"$words\" -- \"${COMP_WORDS[COMP_CWORD]}\"))\n}\ncomplete -F _outbox_relay outbox-relay\n")
	return b.String()
}

func formatFishCompletion(root *cobra.Command) string {
	var b strings.Builder
	b.WriteString("complete -c outbox-relay -f\n")
	for _, cmd := range root.Commands() {
		fmt.Fprintf(&b, "complete -c outbox-relay -n __fish_use_subcommand -a %s\n", cmd.Name())
		for _, flag := range listFlags(cmd) {
			fmt.Fprintf(&b, "complete -c outbox-relay -n '__fish_seen_subcommand_from %s' -l %s\n", cmd.Name(), flag.Name)
		}
	}
	return b.String()
}
