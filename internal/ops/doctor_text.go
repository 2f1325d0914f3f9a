package ops

import (
	"fmt"
	"slices"
	"strings"

	"outbox-relay/internal/base/quote"
)

// Widths of the columns of the doctor's text, in characters: the state and the check's name. What was found
// fills the line.
const (
	stateWidth = 9
	nameWidth  = 24
	groupWidth = 10
)

// maxSkippedNames is how many checks with one reason for being skipped are listed by name. A longer list would bury the fault.
const maxSkippedNames = 6

// groupNames are the headings of the groups.
var groupNames = map[string]string{"postgres": "Postgres", "nats": "NATS", "relay": "Relay"}

// text is the diagnosis for people, the gravest first. A line with a statement or a command is never broken, so that it can be pasted.
func (d Diagnosis) text() string {
	var b strings.Builder
	if d.Faults+d.Warnings == 0 {
		b.WriteString("No check has found a fault.\n\n")
	}
	for _, state := range []string{stateFault, stateWarning} {
		for _, c := range d.Checks {
			if c.State == state {
				c.text(&b)
				b.WriteByte('\n')
			}
		}
	}
	for _, state := range []string{stateSkipped, stateOK} {
		for _, group := range []string{"postgres", "nats", "relay"} {
			d.writeNames(&b, state, group)
		}
	}
	fmt.Fprintf(&b, "\n%s\n", d.summary())
	return b.String()
}

// writeNames lists the checks of a group that have passed, or those that were skipped, by their reason.
func (d Diagnosis) writeNames(b *strings.Builder, state, group string) {
	var reasons []string
	names := map[string][]string{}
	for _, c := range d.Checks {
		if c.State != state || c.Group != group {
			continue
		}
		reason := ""
		if state == stateSkipped {
			reason = "not checked: " + c.Found + ": "
		}
		if slices.Contains(names[reason], c.Name) { // of another stream
			continue
		}
		if names[reason] = append(names[reason], c.Name); len(names[reason]) == 1 {
			reasons = append(reasons, reason)
		}
	}
	head := fmt.Sprintf("  %-*s%-*s", stateWidth, strings.Replace(state, stateSkipped, "-", 1), groupWidth, groupNames[group])
	for _, reason := range reasons {
		list := strings.Join(names[reason], ", ")
		if state == stateSkipped && len(names[reason]) > maxSkippedNames {
			list = fmt.Sprintf("%d checks", len(names[reason]))
		}
		hang(b, head, strings.Repeat(" ", len(head)-2), reason+list)
	}
}

// summary is the last line, which stays on the screen.
func (d Diagnosis) summary() string {
	if d.Faults+d.Warnings+d.Skipped == 0 {
		return "Nothing is wrong."
	}
	return fmt.Sprintf("Faults: %d, warnings: %d, not checked: %d.", d.Faults, d.Warnings, d.Skipped)
}

// text writes one check. A remedy that is only the statement is not repeated in words.
func (c Check) text(b *strings.Builder) {
	margin := strings.Repeat(" ", 2+stateWidth)
	head := fmt.Sprintf("  %-*s%-*s", stateWidth, c.State, nameWidth, c.Name)
	hang(b, head, strings.Repeat(" ", len(head)), c.Found)
	if c.Remedy != "" && c.Remedy != c.SQL {
		hang(b, margin+"-> ", margin+"   ", c.Remedy)
	}
	if c.SQL != "" {
		fmt.Fprintf(b, "%ssql   %s;\n", margin, quote.Line(c.SQL))
	}
	if c.Shell != "" {
		fmt.Fprintf(b, "%sshell %s\n", margin, quote.Line(c.Shell))
	}
}
