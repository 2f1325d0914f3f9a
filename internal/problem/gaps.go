package problem

import (
	"fmt"
	"slices"
	"strings"

	"outbox-relay/internal/fault"
)

// maxNamedGaps is how many other gaps a remedy names.
const maxNamedGaps = 3

// NameOtherGaps prefixes each remedy that has --accept-gaps with the other problems that this flag would accept.
func NameOtherGaps(problems []Problem) {
	var gaps []*Problem
	for i, p := range problems {
		if strings.Contains(p.Remedy, fault.AcceptGaps) {
			gaps = append(gaps, &problems[i])
		}
	}
	if len(gaps) < 2 {
		return
	}
	for i, gap := range gaps {
		others := slices.Concat(gaps[:i], gaps[i+1:])
		var names []string
		for _, other := range others[:min(len(others), maxNamedGaps)] {
			names = append(names, other.Summary())
		}
		if len(others) > maxNamedGaps {
			names = append(names, fmt.Sprintf("and %d more", len(others)-maxNamedGaps))
		}
		gap.Remedy = "--accept-gaps also accepts the other gaps, so see their remedies first (" + strings.Join(names, "; ") + "). For this one, " + gap.Remedy
	}
}
