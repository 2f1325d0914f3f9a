package cli

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"outbox-relay/internal/config"
)

func newHelpCommand(build Build, std streams) *cobra.Command {
	var asManual bool
	cmd := &cobra.Command{
		Use:     "help [COMMAND]",
		Short:   "show a command's flags; `help variables` shows the configuration",
		Example: "outbox-relay help replay\noutbox-relay help variables",
		RunE: func(cmd *cobra.Command, args []string) error {
			root := cmd.Root()
			if asManual {
				return std.printResult(formatManual(root, build))
			}
			if len(args) == 0 {
				return std.printResult(formatOverview(root))
			}
			if args[0] == "variables" {
				return std.printResult(config.Usage())
			}
			topic, err := findCommand(root, args[0])
			if err != nil {
				return err
			}
			return topic.Help()
		},
	}
	cmd.Flags().BoolVar(&asManual, "man", false, "as a manual page: outbox-relay help --man | man -l -")
	return cmd
}

const exitCodesHelp = "0 success, 1 failure, 2 invalid configuration or command line.\n"

// formatOverview lists the commands by their purpose, on one screen.
func formatOverview(root *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s.\n", root.Name(), root.Short)
	b.WriteString("Usage: outbox-relay [COMMAND] [--env-file FILE] [FLAGS]\n")
	b.WriteString("Set OUTBOX_POSTGRES_URL and OUTBOX_NATS_URL, or put them in FILE. ")
	for _, group := range root.Groups() {
		fmt.Fprintf(&b, "%s:\n", group.Title)
		for _, cmd := range root.Commands() {
			if cmd.GroupID == group.ID {
				fmt.Fprintf(&b, "  %-12s %s\n", cmd.Name(), cmd.Short)
			}
		}
	}
	return b.String()
}

// formatCommandHelp returns the help of one command. That of the root is the overview.
func formatCommandHelp(cmd *cobra.Command) string {
	if !cmd.HasParent() {
		return formatOverview(cmd)
	}
	return formatCommands(cmd) + "\nExit codes: " + exitCodesHelp + "For configuration variables, see: outbox-relay help variables\n" +
		"\nExamples:\n" + formatExamples(cmd)
}

func formatExamples(commands ...*cobra.Command) string {
	var b strings.Builder
	for _, cmd := range commands {
		for example := range strings.SplitSeq(cmd.Example, "\n") {
			fmt.Fprintf(&b, "  %s\n", example)
		}
	}
	return b.String()
}

// formatCommands lists commands and their flags in two columns.
func formatCommands(commands ...*cobra.Command) string {
	const (
		commandWidth = 32
		flagWidth    = 34
	)
	var b strings.Builder
	writeRow := func(width int, term, description string) {
		for line := range strings.SplitSeq(description, "\n") {
			fmt.Fprintf(&b, "%-*s %s\n", width, term, line)
			term = ""
		}
	}
	for _, cmd := range commands {
		writeRow(commandWidth, "  outbox-relay "+cmd.Use, strings.TrimSpace(cmd.Short+"\n"+cmd.Long))
		for _, flag := range listFlags(cmd) {
			if flag.Name == envFileFlag {
				continue
			}
			placeholder, usage := pflag.UnquoteUsage(flag)
			writeRow(flagWidth, "      --"+flag.Name+" "+placeholder, usage)
		}
	}
	return b.String() + "\n" + envFileHelp
}

// listFlags returns a command's flags in the order of their declaration, without cobra's --help.
func listFlags(cmd *cobra.Command) []*pflag.Flag {
	var flags []*pflag.Flag
	cmd.Flags().SortFlags = false
	cmd.Flags().AddFlagSet(cmd.Root().PersistentFlags())
	cmd.Flags().VisitAll(func(flag *pflag.Flag) {
		if flag.Name != "help" {
			flags = append(flags, flag)
		}
	})
	return flags
}

// formatManual returns the manual page, in the language of man(7).
func formatManual(root *cobra.Command, build Build) string {
	escape := strings.NewReplacer(`\`, `\e`, "-", `\-`, "\n.", "\n\\&.", "\n'", "\n\\&'").Replace
	return ".TH OUTBOX\\-RELAY 1 \"\" \"outbox\\-relay " + escape(build.Version) + "\"\n" +
		".SH NAME\noutbox\\-relay \\- " + escape(root.Short) +
		"\n.SH COMMANDS\n.nf\n" + escape(formatCommands(root.Commands()...)) +
		".fi\n.SH ENVIRONMENT\n.nf\n" + escape(config.Usage()) +
		".fi\n.SH EXAMPLES\n.nf\n" + escape(formatExamples(root.Commands()...)) +
		".fi\n.SH EXIT STATUS\n" + exitCodesHelp
}
