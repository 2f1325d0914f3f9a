package cli

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"

	"outbox-relay/internal/config"
	"outbox-relay/internal/config/typo"
)

// help prints what there is to know of everything, or of the command that is the only argument, and returns
// the exit code.
func help(args []string, stdout, stderr io.Writer) int {
	asManual := false
	names, err := parse(args, func(f *flag.FlagSet) { f.BoolVar(&asManual, "man", false, "") })
	switch {
	case errors.Is(err, flag.ErrHelp):
		fmt.Fprint(stdout, usageOf("help"))
	case err != nil:
		fmt.Fprintf(stderr, "outbox-relay help: %s: see `outbox-relay help --help`\n", err)
		return exitUsage
	case asManual:
		fmt.Fprint(stdout, manual())
	case len(names) == 0:
		fmt.Fprintf(stdout, "%s\n%s", usage, config.Usage())
	case slices.Contains(usageNames(), names[0]):
		fmt.Fprint(stdout, usageOf(names[0]))
	default:
		return unknown(names[0], stderr)
	}
	return exitOK
}

// manual returns the manual page, in the language of man(7).
func manual() string {
	text := strings.NewReplacer(`\`, `\e`, "-", `\-`, "\n.", "\n\\&.", "\n'", "\n\\&'")
	does, usage, _ := strings.Cut(usage, "\n\n")
	does = strings.TrimSuffix(strings.TrimPrefix(does, "outbox-relay "), ".")
	return ".TH OUTBOX\\-RELAY 1 \"\" \"outbox\\-relay " + text.Replace(buildVersion()) + "\"\n" +
		".SH NAME\noutbox\\-relay \\- " + text.Replace(does) +
		"\n.SH COMMANDS\n.nf\n" + text.Replace(usage) +
		".fi\n.SH ENVIRONMENT\n.nf\n" + text.Replace(config.Usage()) +
		".fi\n.SH EXIT STATUS\n0 success, 1 failure, 2 invalid configuration or command line.\n"
}

// usageNames returns the commands in the order of the usage text, each once.
func usageNames() []string {
	var names []string
	for line := range strings.Lines(usage) {
		if name := usageName(line); name != "" {
			names = append(names, name)
		}
	}
	return slices.Compact(names)
}

// usageName returns the command whose explanation begins with this line of the usage text; empty: none does.
func usageName(line string) string {
	if rest, is := strings.CutPrefix(line, "  outbox-relay "); is {
		return strings.Trim(strings.Fields(rest)[0], "[]")
	}
	return ""
}

// usageLines returns what the usage text says of one command.
func usageLines(command string) string {
	var of strings.Builder
	current := ""
	for line := range strings.Lines(usage) {
		if current = cmp.Or(usageName(line), current); current == command {
			of.WriteString(line)
		}
	}
	return of.String()
}

// usageOf returns the help of one command, with its exit codes.
func usageOf(command string) string {
	return usageLines(command) + `
Exit codes: 0 success, 1 failure, 2 invalid configuration or command line.
For configuration variables, see: outbox-relay help
`
}

// unknown reports that there is no such command, and names the one that was probably meant. It returns the exit
// code.
func unknown(command string, stderr io.Writer) int {
	suggestion := ""
	if nearest := typo.Nearest(command, usageNames()); nearest != "" {
		suggestion = " (did you mean " + nearest + "?)"
	}
	fmt.Fprintf(stderr, "outbox-relay: unknown command %q%s: see `outbox-relay help`\n", command, suggestion)
	return exitUsage
}
