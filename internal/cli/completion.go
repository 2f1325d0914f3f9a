package cli

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
)

// completion returns a script that completes commands and their flags; false: it knows no such shell. All
// words come from the usage text.
func completion(shell string) (script string, ok bool) {
	var b strings.Builder
	switch shell {
	case "bash", "zsh":
		if shell == "zsh" {
			b.WriteString("autoload -U +X compinit && compinit -D\nautoload -U +X bashcompinit && bashcompinit\n")
		}
		b.WriteString("_outbox_relay() {\n  local words=\n  case \"${COMP_WORDS[1]}\" in\n")
		names := usageNames()
		for _, name := range names {
			fmt.Fprintf(&b, "  %s) words=%q ;;\n", name, strings.Join(usageFlags(name), " "))
		}
		fmt.Fprintf(&b, "  esac\n  [ \"$COMP_CWORD\" = 1 ] && words=%q\n", strings.Join(names, " "))
		b.WriteString("  COMPREPLY=($(compgen -W \"$words\" -- \"${COMP_WORDS[COMP_CWORD]}\"))\n}\ncomplete -F _outbox_relay outbox-relay\n")
	case "fish":
		b.WriteString("complete -c outbox-relay -f\n")
		for _, name := range usageNames() {
			fmt.Fprintf(&b, "complete -c outbox-relay -n __fish_use_subcommand -a %s\n", name)
			for _, flag := range usageFlags(name) {
				fmt.Fprintf(&b, "complete -c outbox-relay -n '__fish_seen_subcommand_from %s' -l %s\n", name, strings.TrimPrefix(flag, "--"))
			}
		}
	default:
		return "", false
	}
	return b.String(), true
}

// complete prints the completions for the shell that is the only argument, and returns the exit code.
func complete(args []string, stdout, stderr io.Writer) int {
	shells, err := parse(args, func(*flag.FlagSet) {})
	if errors.Is(err, flag.ErrHelp) {
		fmt.Fprint(stdout, usageOf("completion"))
		return exitOK
	}
	if err == nil && len(shells) == 1 {
		if script, ok := completion(shells[0]); ok {
			fmt.Fprint(stdout, script)
			return exitOK
		}
	}
	fmt.Fprintln(stderr, "outbox-relay completion: pass bash, zsh or fish: source <(outbox-relay completion bash)")
	return exitUsage
}

var usageFlag = regexp.MustCompile(`--[a-z-]+`)

// usageFlags returns the flags of a command, in the order of its usage.
func usageFlags(command string) []string {
	flags := usageFlag.FindAllString(usageLines(command), -1)
	slices.Sort(flags)
	return slices.Compact(flags)
}
