package cli

import (
	"os"
	"strings"

	"github.com/spf13/cobra"

	"outbox-relay/internal/config"
)

const envFileFlag = "env-file"

const envFileHelp = "Every command takes --env-file FILE, and reads the variables from it that the environment lacks.\n"

// addEnvFileFlag gives every command the flag --env-file.
func addEnvFileFlag(root *cobra.Command, std streams) {
	var paths []string
	for _, cmd := range root.Commands() {
		cmd.Flags().StringArrayVar(&paths, envFileFlag, nil, "read variables from `FILE`")
	}
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		if err := config.LoadEnvFiles(paths); err != nil {
			return newUsageError(cmd, "--env-file: "+err.Error())
		}
		log := newLogger(config.Log{JSON: strings.EqualFold(os.Getenv("OUTBOX_LOG_FORMAT"), "json")}, std.err)
		for _, name := range config.Quoted() {
			log.Warn("a variable's value includes its quotes", "variable", name,
				"remedy", "`docker run --env-file` keeps quotes: remove them, or mount the file and pass it to the relay's --env-file")
		}
		return nil
	}
}

// cutEnvFileFlags cuts the --env-file flags that come before the command's name.
func cutEnvFileFlags(args []string) (flags, rest []string) {
	n := 0
	for n < len(args) {
		spelling, _, hasValue := strings.Cut(args[n], "=")
		if spelling != "--"+envFileFlag {
			break
		}
		if n++; !hasValue {
			n = min(n+1, len(args))
		}
	}
	return args[:n], args[n:]
}
