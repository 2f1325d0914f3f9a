package ops

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/ops/verify"
)

// verifyReport gives the report its text.
type verifyReport verify.Report

// listedExamples is how many events of a finding the text names.
const listedExamples = 20

func (r *verifyReport) text() string { return r.describeCounts() + r.describeVerdict() }

func (r *verifyReport) describeCounts() string {
	var b strings.Builder
	printLine(&b, "Compared %s with %s of stream %s.", figure.Rows(r.Rows), figure.Count(r.Messages, "message"), r.Stream)
	printLine(&b, "%12s  matched", humanize.Comma(r.Matched))
	printFinding(&b, "missing", "at", r.Missing)
	printFinding(&b, "twice", "at", r.Twice)
	printFinding(&b, "different", "at", r.Different)
	printFinding(&b, "out of order", "at", r.OutOfOrder)
	printFinding(&b, "stuck", "at", r.Stuck)
	printFinding(&b, "from other publishers", "at", r.Foreign)
	printFinding(&b, "gone from the stream, with no row missing for them", "in the gap that begins at", r.Gaps)
	heading := "Not judged:\n"
	for _, doubt := range slices.Sorted(maps.Keys(r.NotJudged)) {
		if n := r.NotJudged[doubt]; n > 0 {
			fmt.Fprintf(&b, "%s%12s  %s\n", heading, humanize.Comma(n), verify.Explanations[doubt])
			heading = ""
		}
	}
	for _, note := range r.Notes {
		hang(&b, "", "", note)
	}
	return b.String()
}

func (r *verifyReport) describeVerdict() string {
	var b strings.Builder
	r.printAdvice(&b)
	if findings := (*verify.Report)(r).Findings(); findings == 0 {
		printLine(&b, "No findings. %s", r.describeJudged())
	} else {
		printLine(&b, "Findings: %s. %s", humanize.Comma(findings), r.describeJudged())
	}
	return invocation.AddEnvFiles(b.String())
}

func (r *verifyReport) describeJudged() string {
	return fmt.Sprintf("Judged %s of %s.", humanize.Comma(r.Judged), figure.Rows(r.Rows))
}

// printAdvice names the command that ends each finding about lost events.
func (r *verifyReport) printAdvice(b *strings.Builder) {
	unjudged := r.NotJudged[verify.Uncertain] + r.NotJudged[verify.Removed]
	switch {
	case r.Missing.Count > r.Gone:
		hang(b, "", "", fmt.Sprintf("Rows that seem missing: %s. Messages that are gone: %s. Somebody else may have marked these rows, so --repair alone sends nothing.",
			humanize.Comma(r.Missing.Count), humanize.Comma(r.Gone)))
		hang(b, "", "", "If NATS has crashed since the relay last ran, first start the relay: it sends recent lost events again.")
		if unjudged == 0 {
			hang(b, "", "", "If consumers lack them, run `outbox-relay verify --repair --all` as the table's owner, or give a range with --from.")
		} else {
			hang(b, "", "", "If consumers lack them, send each with `outbox-relay replay --id ID`, as the table's owner. "+
				"With --from TIME or --all, --repair also sends rows that were not judged.")
		}
		printLine(b, "Otherwise run `outbox-relay verify --accept-gaps`.")
	case r.Missing.Count > 0:
		hang(b, "", "", "`outbox-relay verify --repair` replays the missing rows. Run it as the table's owner.")
	case r.Gaps.Count > 0 && unjudged > 0:
		hang(b, "", "", "The messages that are gone can be those of rows that were not judged: --repair sends these with --from TIME or --all. "+
			"Otherwise run `outbox-relay verify --accept-gaps`.")
	case r.Gaps.Count > 0:
		hang(b, "", "", "No row can replace the messages that are gone: their rows were deleted, or they were replays or older versions of a row.")
		printLine(b, "`outbox-relay verify --accept-gaps` ends this finding.")
	}
}

func printFinding(b *strings.Builder, name, place string, f verify.Finding) {
	printLine(b, "%12s  %s", humanize.Comma(f.Count), name)
	for _, e := range f.Events[:min(len(f.Events), listedExamples)] {
		var words []string
		if e.ID != "" {
			words = append(words, quote.Shell(e.ID))
		}
		if e.Sequence != 0 {
			words = append(words, fmt.Sprintf("%s sequence %d", place, e.Sequence))
		}
		printLine(b, "%16s%s", "", strings.Join(words, " "))
	}
	if f.Count > listedExamples {
		printLine(b, "%16sand %s more; --json lists %s", "", humanize.Comma(f.Count-listedExamples), humanize.Comma(int64(len(f.Events))))
	}
}
