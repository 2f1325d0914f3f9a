// Package cli is the command line. It only wires: the commands' work is in package ops, and relaying is in
// package relay. Each command has a file of its name, and a place in newRootCommand.
package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"

	"github.com/spf13/cobra"

	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops"
)

// Exit codes. They are part of the contract: systemd units and scripts depend on them.
const (
	exitOK    = 0 // done; for run also a stop whose grace was over, which the next start completes
	exitFatal = 1 // it failed, or the doctor has found a fault
	exitUsage = 2 // the configuration or the command line is wrong: a restart does not help
)

// Main runs the command line of the process, and exits.
func Main(build Build) {
	debug.SetTraceback("crash") // a panic ends in SIGABRT, not in exitUsage
	os.Exit(runCommandLine(build.withDefaults(), os.Args[1:], streams{os.Stdin, os.Stdout, os.Stderr}))
}

// streams are the standard streams of the process. Results go to out; the log, progress and questions go to
// err.
type streams struct {
	in       io.Reader
	out, err io.Writer
}

// newRootCommand returns the command table. Parsing, help, completion and the manual page all read it.
// Without a command, the root runs the relay.
// A name in backquotes in a flag's usage is the placeholder for its value.
func newRootCommand(build Build, std streams) *cobra.Command {
	root := &cobra.Command{
		Use:           "outbox-relay",
		Short:         "publishes the events of a Postgres outbox table to NATS JetStream",
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          rejectUnknownCommand,
		Version:       build.Version,
		RunE:          func(*cobra.Command, []string) error { return runRelay(build, std) },
	}
	root.SetVersionTemplate(build.describe())
	help := newHelpCommand(build, std)
	addGroup(root, "To start", newInitCommand(std), newMigrateCommand(std), newRunCommand(build, std), newDevCommand(build, std),
		newCompletionCommand(std))
	addGroup(root, "Check and look up", newStatusCommand(std), newDoctorCommand(std), newWaitCommand(std), newVerifyCommand(std), newShowCommand(std),
		newHealthcheckCommand(std), newVersionCommand(build, std), help)
	addGroup(root, "Repair, move or remove", newRetryCommand(std), newParkCommand(std), newReplayCommand(std), newAdoptCommand(std), newDropCommand(std))
	addEnvFileFlag(root)
	root.SetOut(std.out)
	root.SetErr(std.err)
	root.SetHelpCommand(help)
	root.SetHelpFunc(func(cmd *cobra.Command, _ []string) { cmd.Print(formatCommandHelp(cmd)) })
	root.SetFlagErrorFunc(explainFlagError)
	return root
}

// addGroup adds commands that help lists under one title.
func addGroup(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title})
	for _, cmd := range commands {
		cmd.GroupID = title
	}
	root.AddCommand(commands...)
}

// Help lists the commands in the order of the table. Cobra has only a global switch for that.
func init() { cobra.EnableCommandSorting = false }

// runCommandLine runs one command, reports its error, and returns the exit code.
func runCommandLine(build Build, args []string, std streams) int {
	root := newRootCommand(build, std)
	root.SetArgs(args)
	err := root.Execute()
	if err == nil {
		return exitOK
	}
	exit := classifyError(err)
	if exit.message != "" {
		root.PrintErrln(exit.message)
	}
	return exit.code
}

// exitError is an error that decides how the process ends.
type exitError struct {
	code    int
	message string // the whole text for standard error; empty if the error is already logged
}

func (e exitError) Error() string { return e.message }

// classifyError chooses the exit code and the message for a command's error.
func classifyError(err error) exitError {
	if exit, ok := errors.AsType[exitError](err); ok {
		return exit
	}
	code := exitFatal
	if errors.Is(err, ops.ErrUsage) {
		code = exitUsage
	}
	return exitError{code, "outbox-relay: " + quote.Message(invocation.AddEnvFiles(fault.Text(err)))}
}

// newUsageError reports a wrong command line, and points to the command's help.
func newUsageError(cmd *cobra.Command, problem string) error {
	return exitError{exitUsage, fmt.Sprintf("%s: %s: see `%[1]s --help`", cmd.CommandPath(), quote.Line(problem))}
}
