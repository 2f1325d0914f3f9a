// Package invocation remembers the --env-file flags of this process, and adds them to the commands that it prints.
// Like the environment that those files fill, they belong to the whole process.
package invocation

import (
	"log/slog"
	"regexp"
	"strings"
	"sync/atomic"

	"outbox-relay/internal/base/quote"
)

const program = "outbox-relay "

type commandLine struct {
	envFiles []string
	// command matches a printed command up to its name.
	command *regexp.Regexp
}

var current atomic.Pointer[commandLine]

// Remember stores the paths of --env-file, and the names of the commands that read variables.
func Remember(envFiles, commands []string) {
	pattern := "(?m)(?:`|^[ \t]*)" + program + "(?:" + strings.Join(commands, "|") + `)\b`
	current.Store(&commandLine{envFiles: envFiles, command: regexp.MustCompile(pattern)})
}

// EnvFiles returns the paths of --env-file.
func EnvFiles() []string {
	if line := current.Load(); line != nil {
		return line.envFiles
	}
	return nil
}

// AddEnvFiles adds the flags to each command of the advice that begins a line or follows a backquote.
// Call it when printing. A stored text must stay without them, since its reader may have other files.
func AddEnvFiles(advice string) string {
	line := current.Load()
	if line == nil || len(line.envFiles) == 0 {
		return advice
	}
	withFlags := program
	for _, path := range line.envFiles {
		withFlags += "--env-file " + quote.Shell(path) + " "
	}
	return line.command.ReplaceAllStringFunc(advice, func(command string) string {
		return strings.Replace(command, program, withFlags, 1)
	})
}

// AddEnvFilesToAttr is AddEnvFiles for an attribute of a log line. It leaves those alone that hold no advice.
func AddEnvFilesToAttr(a slog.Attr) slog.Attr {
	if len(EnvFiles()) == 0 || a.Key != "remedy" && a.Key != "error" {
		return a
	}
	return slog.String(a.Key, AddEnvFiles(a.Value.String()))
}
