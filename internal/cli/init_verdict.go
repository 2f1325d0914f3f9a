package cli

import (
	"fmt"
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/cli/detect"
)

// formatInstallSteps returns the end of the report. Its commands don't carry --env-file: they need the new file, not the one that init has read.
func formatInstallSteps(guide string) string {
	return ` save these variables as outbox.env. Then run this, with the URL of the database's owner for migrate.
Replace relay, HOST and DATABASE with your relay's role and its database (see ` + guide + `):

    export OUTBOX_ENV_FILE="$PWD/outbox.env"
    outbox-relay migrate --grant-relay relay && OUTBOX_POSTGRES_URL=postgres://relay@HOST/DATABASE outbox-relay doctor
`
}

// formatVerdict returns the end of init's report: what can spoil the switch, one verdict, and the next step.
func formatVerdict(proposal detect.Proposal, c detect.Comparison) string {
	if !proposal.AsIs { // the relay's own table has no poller to compare with
		return "\nNext," + formatInstallSteps("docs/deploy.md")
	}
	installSteps := formatInstallSteps("docs/switching.md")
	var text strings.Builder
	hasHandover := proposal.Handover.What != ""
	if hasHandover {
		writeAdvice(&text, proposal.Handover)
	}
	for _, difference := range c.Differences {
		writeAdvice(&text, difference)
	}
	verdict, next := judgeComparison(c, proposal)
	fmt.Fprintf(&text, "\nVerdict: %s.\n", quote.Line(verdict))
	switch {
	case hasHandover && proposal.ReplacesDebezium:
		text.WriteString("Don't just stop Debezium and start the relay: follow the steps above.\n")
	case hasHandover:
		text.WriteString("Don't just stop the poller and start the relay: follow the steps above, for a poller that marks no row.\n")
	}
	if next == "" {
		return text.String() + "Next," + installSteps
	}
	return text.String() + "Next: " + quote.Line(next) + ".\nIf these messages will do," + installSteps
}

// judgeComparison returns the verdict, and the step that comes before migrate; empty if there is none.
func judgeComparison(c detect.Comparison, proposal detect.Proposal) (verdict, next string) {
	switch {
	case len(c.Differences) > 0:
		next = "remove the differences, and run init again"
		if c.Pairs > 0 && c.Obstacle != "" {
			next += ". Since " + c.Obstacle + ", it may be enough to " + c.Remedy
		}
		return fmt.Sprintf("consumers will notice the switch (differences just above: %d)", len(c.Differences)), next
	case c.Pairs > 0:
		return fmt.Sprintf("consumers get the same. The relay keeps %s's subject, body and headers in the messages that were compared (%d)",
			proposal.PredecessorName(), c.Pairs), ""
	case proposal.ReplacesDebezium:
		return "init couldn't compare the relay's messages with Debezium's, since " + c.Obstacle, c.Remedy
	}
	return "init couldn't compare the relay's messages with a poller's, since " + c.Obstacle, c.Remedy
}

func writeAdvice(text *strings.Builder, advice detect.Advice) {
	writeWarnings(text, []string{advice.What})
	for _, step := range advice.Steps {
		fmt.Fprintf(text, "    %s\n", quote.Line(step))
	}
}
