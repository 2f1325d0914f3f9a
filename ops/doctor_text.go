package ops

import (
	"fmt"
	"strings"

	"outbox-relay/internal/quote"
)

// Widths of the columns of the doctor's text, in characters: the state and the check's name. What was found
// fills the line.
const (
	stateWidth = 9
	nameWidth  = 24
)

// groupNames are the headings of the groups.
var groupNames = map[string]string{"postgres": "Postgres", "nats": "NATS", "relay": "Relay"}

// text is the diagnosis for people. A line with a statement or a command is never broken, so that it can be
// pasted.
func (d Diagnosis) text() string {
	var b strings.Builder
	group := ""
	for _, c := range folded(d.Checks) {
		if c.Group != group {
			if group = c.Group; b.Len() > 0 {
				b.WriteByte('\n')
			}
			fmt.Fprintf(&b, "%s\n", groupNames[group])
		}
		c.text(&b)
	}
	fmt.Fprintf(&b, "\n%s\n", d.summary())
	return b.String()
}

// folded joins checks that were skipped for the same reason to one line.
func folded(checks []Check) []Check {
	var lines []Check
	for i, c := range checks {
		switch last := len(lines) - 1; {
		case c.State != stateSkipped:
			lines = append(lines, c)
		case i > 0 && checks[i-1].State == stateSkipped && checks[i-1].Found == c.Found && checks[i-1].Group == c.Group:
			lines[last].Found += ", " + c.Name
		default:
			lines = append(lines, Check{Group: c.Group, Name: "not checked", State: c.State, Found: c.Found + ": " + c.Name})
		}
	}
	return lines
}

// summary is the last line. It is what a reader looks at first.
func (d Diagnosis) summary() string {
	if d.Faults+d.Warnings+d.Skipped == 0 {
		return "Nothing is wrong."
	}
	return fmt.Sprintf("Faults: %d, warnings: %d, not checked: %d.", d.Faults, d.Warnings, d.Skipped)
}

// text writes one check. A remedy that is only the statement is not repeated in words.
func (c Check) text(b *strings.Builder) {
	state := c.State
	if state == stateSkipped {
		state = "-"
	}
	margin := strings.Repeat(" ", 2+stateWidth)
	head := fmt.Sprintf("  %-*s%-*s", stateWidth, state, nameWidth, c.Name)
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
