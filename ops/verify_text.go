package ops

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"outbox-relay/internal/quote"
	"outbox-relay/internal/verify"
)

// verifyReport gives the report its text.
type verifyReport verify.Report

// listedExamples is how many events of a finding the text names.
const listedExamples = 20

func (r *verifyReport) text() string {
	var b strings.Builder
	printLine(&b, "Compared %s with %s messages of stream %s.", rows(r.Rows), grouped(r.Messages), r.Stream)
	printLine(&b, "%12s  matched", grouped(r.Matched))
	printFinding(&b, "missing", r.Missing)
	printFinding(&b, "twice", r.Twice)
	printFinding(&b, "different", r.Different)
	printFinding(&b, "out of order", r.OutOfOrder)
	printFinding(&b, "stuck", r.Stuck)
	printFinding(&b, "from other publishers", r.Foreign)
	heading := "Not judged:\n"
	for _, doubt := range slices.Sorted(maps.Keys(r.NotJudged)) {
		if n := r.NotJudged[doubt]; n > 0 {
			fmt.Fprintf(&b, "%s%12s  %s\n", heading, grouped(n), verify.Explanations[doubt])
			heading = ""
		}
	}
	for _, note := range r.Notes {
		hang(&b, "", "", note)
	}
	switch {
	case r.Missing.Count > 0:
		printLine(&b, "With --repair, verify replays the missing rows.")
	case (*verify.Report)(r).Findings() == 0:
		printLine(&b, "No findings.")
	}
	return b.String()
}

func printFinding(b *strings.Builder, name string, f verify.Finding) {
	printLine(b, "%12s  %s", grouped(f.Count), name)
	for _, e := range f.Events[:min(len(f.Events), listedExamples)] {
		var words []string
		if e.ID != "" {
			words = append(words, quote.Shell(e.ID))
		}
		if e.Sequence != 0 {
			words = append(words, fmt.Sprintf("at sequence %d", e.Sequence))
		}
		printLine(b, "%16s%s", "", strings.Join(words, " "))
	}
	if f.Count > listedExamples {
		printLine(b, "%16sand %s more; --json lists %s", "", grouped(f.Count-listedExamples), grouped(int64(len(f.Events))))
	}
}
