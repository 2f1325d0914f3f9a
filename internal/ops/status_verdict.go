package ops

import (
	"cmp"
	"slices"

	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/problem"
)

// This file has the beginning and the end of the text of status.

// splitOutage groups sorted problems by their cause, and takes out the gravest group that holds events up. That is nil if none does.
func splitOutage(problems []problem.Problem) (outage *problem.Group, unrelated []problem.Group) {
	groups := problem.GroupByCause(problems)
	i := slices.IndexFunc(groups, problem.Group.IsOutage)
	if i < 0 {
		return nil, groups
	}
	return &groups[i], slices.Concat(groups[:i], groups[i+1:])
}

// writeVerdict writes the first paragraph.
func (r *report) writeVerdict(outage *problem.Group, problems []problem.Problem) {
	switch {
	case outage != nil:
		r.writeOutage(*outage)
	case len(problems) == 0:
		r.line("OK", "a relay is running, and no event is late or known to be lost")
	default:
		gravest := problems[0]
		r.line(chooseLabel(gravest.Kind), "%s; see below", cmp.Or(gravest.Kind.Message, gravest.Summary())) // a newer relay's kind has no message
	}
	r.WriteByte('\n')
}

// chooseLabel returns the verdict for a problem that is no outage.
func chooseLabel(k *problem.Kind) string {
	switch {
	case k == problem.NotChecked:
		return "UNKNOWN"
	case k.Effect == problem.Notice && k != problem.SlotAtRisk:
		return "NOTICE"
	}
	return "ATTENTION"
}

func (r *report) writeOutage(outage problem.Group) {
	label := "LATE"
	if outage.StopsAllEvents() {
		label = "BLOCKED"
	}
	r.line(label, "%s", outage.Cause.What)
	r.writeRemedyAndConsequences(outage)
}

func (r *report) writeRemedyAndConsequences(group problem.Group) {
	hang(&r.Builder, "  -> ", "   ", invocation.AddEnvFiles(group.Remedy()))
	var summaries []string
	for _, p := range group.Consequences {
		summaries = append(summaries, p.Summary())
	}
	for _, summary := range slices.Compact(summaries) {
		hang(&r.Builder, "  As a result, ", "   ", summary+".")
	}
}

// writeProblems ends the text with a line that begins with "!" for each cause. A small terminal shows only this end, so it also
// points to the outage.
func (r *report) writeProblems(outage *problem.Group, unrelated []problem.Group) {
	for _, group := range unrelated {
		r.WriteByte('\n')
		hang(&r.Builder, "! ", "", group.Cause.What)
		r.writeRemedyAndConsequences(group)
	}
	switch {
	case outage != nil:
		r.WriteString("\n! Events are held up: the cause and its remedy are at the top.\n")
	case len(unrelated) == 0:
		r.WriteString("\nNothing is wrong.\n")
	}
}
