package checks

import (
	"slices"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/problem"
)

// ListLines returns one result for each line of doctor. A check of Postgres or NATS has a line, or one for each part. The group
// Relay has a line for each kind of problem that was found, unless Kind.Check names a line that shows it.
func (results Results) ListLines(s facts.Settings) (lines Results) {
	var ofRelay Results
	for _, r := range results {
		switch {
		case r.Check.Group == Relay && r.State == Warning && r.Check.Scope == DoctorOnly && r.Check.Kind == nil: // advice without a kind
			lines = append(lines, r)
		case r.Check.Group == Relay && r.State != OK:
			ofRelay = append(ofRelay, r)
		case r.Check.Group != Relay && len(r.Parts) == 0:
			lines = append(lines, r)
		}
		for _, part := range r.Parts {
			part.Check = r.Check
			lines = append(lines, part)
		}
	}
	byKind := groupByKind(ofRelay.ListProblems())
	for _, k := range problem.Kinds {
		if len(byKind[k]) > 0 {
			lines = lines.addKind(k, Result{State: stateOf(k, s), Findings: byKind[k]})
		}
	}
	return lines
}

func groupByKind(problems []problem.Problem) map[*problem.Kind][]problem.Problem {
	byKind := map[*problem.Kind][]problem.Problem{}
	for _, p := range problems {
		byKind[p.Kind] = append(byKind[p.Kind], p)
	}
	return byKind
}

// addKind adds the line of a kind's findings. If the line of Kind.Check has a finding of its own, that is their cause.
func (results Results) addKind(k *problem.Kind, line Result) Results {
	line.Check = &Check{Group: Relay, Name: k.Name}
	i := slices.IndexFunc(results, func(r Result) bool { return r.Check.Name == k.Check })
	switch {
	case k == problem.NotChecked:
		return append(results, Result{Check: &Check{Group: Relay, Name: "problems"}, State: Skipped, Note: line.Summarize().What})
	case i < 0:
		return append(results, line)
	case results[i].State == OK, results[i].State == Skipped:
		line.Check = results[i].Check
		results[i] = line
	}
	return results
}

// Summarize returns the words of a line of doctor: all its findings, with the remedy of the first.
func (r Result) Summarize() *fault.Error {
	if r.State == OK || r.State == Skipped {
		return &fault.Error{What: r.Note}
	}
	var faults []*fault.Error
	for _, p := range r.Findings {
		// A problem can have the remedy of another kind, which is its cause.
		if i := slices.IndexFunc(problem.Kinds, func(k *problem.Kind) bool { return k.Remedy == p.Remedy && k.RemedyInDoctor != "" }); i >= 0 {
			p.Remedy = problem.Kinds[i].RemedyInDoctor
		}
		faults = append(faults, p.Fault())
	}
	return fault.Join(faults)
}
