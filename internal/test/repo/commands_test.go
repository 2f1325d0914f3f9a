package repo

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

const commandsIntroduction = "# Commands\n\n" +
	"<!-- Generated from the program's help by: go test ./internal/test/repo -update -->\n\n" +
	"Each command's `--help` prints the same, with more examples. [Everyday operation](operating.md#commands) says where to run a command, and as which role.\n" +
	"[Variables](configuration.md) lists the settings.\n\n"

var (
	overviewRow = regexp.MustCompile(`(?m)^  (\w+) +(.+)$`)
	// commandHelp captures the usage, the description, the flags, the notes that all commands share, and the examples.
	commandHelp  = regexp.MustCompile(`(?s)^  outbox-relay (\w+(?: [A-Z\[]\S*)*) +(.*?)(\n {6}--.*?)?\n\n(.*)For configuration .*\nExamples:\n(.+)$`)
	flagRow      = regexp.MustCompile(`(?m)^ {6}(--\S+(?: [A-Z]+)?) +`)
	continuation = regexp.MustCompile(`\n {7,}`)
	indentation  = regexp.MustCompile(`(?m)^ +`)
)

// docs/commands.md has the help of every command. After a change:
// go test ./internal/test/repo -run TestCommandsPage -update
func TestCommandsPage(t *testing.T) {
	testenv.NotShort(t)
	const page = "docs/commands.md"
	want := formatCommandsPage(t)
	if *update {
		if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if readFile(t, page) != want {
		t.Errorf("%s differs from the program's help; -update writes it", page)
	}
}

func formatCommandsPage(t *testing.T) string {
	var index []string
	var entries strings.Builder
	var sharedNotes string
	var names []string
	for _, row := range overviewRow.FindAllStringSubmatch(readHelp(t), -1) {
		names = append(names, row[1])
	}
	for _, name := range names {
		help := commandHelp.FindStringSubmatch(readHelp(t, name))
		if help == nil {
			t.Fatalf("the help of %s lacks its usage or its examples", name)
		}
		index = append(index, fmt.Sprintf("[`%s`](#%[1]s)", name))
		fmt.Fprintf(&entries, "\n## %s\n\n", name)
		if help[1] != name {
			fmt.Fprintf(&entries, "Usage: `%s`\n\n", help[1])
		}
		fmt.Fprintln(&entries, formatDescription(help[2]))
		if flags := continuation.ReplaceAllString(help[3], " "); flags != "" {
			fmt.Fprintln(&entries, flagRow.ReplaceAllString(flags, "- `$1`: "))
		}
		example, _, _ := strings.Cut(indentation.ReplaceAllString(help[5], ""), "\n")
		fmt.Fprintf(&entries, "\n```sh\n%s\n```\n", example)
		sharedNotes = help[4]
	}
	return commandsIntroduction + sharedNotes + "\n" + strings.Join(index, ", ") + "\n" + entries.String()
}

// formatDescription turns the summary in the first line into a sentence.
func formatDescription(text string) string {
	summary, details, _ := strings.Cut(indentation.ReplaceAllString(text, ""), "\n")
	return strings.TrimSpace(strings.ToUpper(summary[:1]) + summary[1:] + ".\n" + details)
}

func readHelp(t *testing.T, topic ...string) string {
	t.Helper()
	text, err := exec.CommandContext(t.Context(), testenv.RelayBinary(t), append([]string{"help"}, topic...)...).Output()
	if err != nil {
		t.Fatalf("help %v: %v", topic, err)
	}
	return string(text)
}
