package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/problem"
)

// State is the verdict of a check, as doctor prints it.
type State string

const (
	OK State = "ok"
	// Warning says that the relay works, and that something will go wrong later, or costs more than it must.
	Warning State = "warning"
	// Fault says that the relay can't start, or can't publish.
	Fault   State = "fault"
	Skipped State = "skipped"
)

// Result is the answer of one check.
type Result struct {
	Check *Check
	State State
	// Note says what was found if all is well, or why the check was skipped.
	Note string
	// Findings without a kind are only for doctor. Those of a result that is OK or Skipped are only for the other commands.
	Findings []problem.Problem
	// Failure says why the check could not be made, or is nil.
	Failure *fault.Error
	// Parts has the lines that doctor prints in place of this result, such as one for each stream.
	Parts []Result

	// faults become findings of the check's kind.
	faults []*fault.Error
	// obstacle says why the checks that need this one can't be made. It is empty if they can.
	obstacle string
	// isPassable lets these checks run after a fault, or after a catalog was denied.
	isPassable bool
}

func pass(format string, args ...any) Result {
	return Result{State: OK, Note: fmt.Sprintf(format, args...)}
}

func skip(why string) Result { return Result{State: Skipped, Note: why} }

// report returns findings of the check's kind, which also decides their state. Without any, the result is OK.
func report(faults ...*fault.Error) Result {
	if len(faults) == 0 {
		return pass("")
	}
	return Result{faults: faults}
}

// reportAs returns a finding of another kind than the check's. A nil kind keeps it out of status.
func reportAs(state State, kind *problem.Kind, f *fault.Error) Result {
	return Result{State: state, Findings: []problem.Problem{newFinding(kind, f)}}
}

// advise returns a warning that only doctor shows.
func advise(f *fault.Error) Result { return reportAs(Warning, nil, f) }

// reportRefusal reports why a start would stop. If refusal is nil, the result is OK.
func reportRefusal(refusal error, format string, args ...any) Result {
	if refusal != nil {
		return report(fault.Of(refusal))
	}
	return pass(format, args...)
}

// sortError is reportRefusal for code that reads and judges in one. An error without a fault is a failure to read.
func sortError(err error, format string, args ...any) (Result, error) {
	if err != nil && !errors.As(err, new(*fault.Error)) {
		return Result{}, err
	}
	return reportRefusal(err, format, args...), nil
}

func (r Result) withNote(format string, args ...any) Result {
	r.Note = fmt.Sprintf(format, args...)
	return r
}

func (r Result) withObstacle(why string) Result {
	r.obstacle = why
	return r
}

func (r Result) asPassable() Result {
	r.isPassable = true
	return r
}

func newFinding(kind *problem.Kind, f *fault.Error) problem.Problem {
	if kind == nil {
		return problem.Problem{What: f.What, Remedy: f.Remedy, SQL: f.SQL, Shell: f.Shell}
	}
	return problem.FromFault(kind, f)
}

// stateOf returns the state of a finding. Whatever stops all events is a fault, except that no relay runs. So is a problem that
// fails wait, unless anybody who may connect can cause it, or its rows may be left out on purpose.
func stateOf(k *problem.Kind, s facts.Settings) State {
	switch {
	case k == problem.NoRelay, k == problem.Skipped, k == problem.UnknownStatuses && !s.Relay.Backfill:
		return Warning
	case k == nil, k.Effect == problem.BlocksAll, k.EndsWait:
		return Fault
	}
	return Warning
}

// holdsEvents reports whether the result explains why events wait.
func (r Result) holdsEvents() bool {
	return r.State == Fault || slices.ContainsFunc(r.Findings, func(p problem.Problem) bool { return p.Kind != nil && p.Kind.HoldsEvents() })
}

// withFact returns a judge that needs one fact and the settings.
func withFact[T any](pick func(*facts.Set) facts.Fact[T], decide func(T, facts.Settings) Result) judge {
	return func(ctx context.Context, f *facts.Set) (Result, error) {
		value, err := pick(f)(ctx)
		if err != nil {
			return Result{}, err
		}
		return decide(value, f.Settings), nil
	}
}

// Results are those of one run.
type Results []Result

// ListProblems returns the findings that have a kind, the gravest first. A check that could not be made is a problem, too.
func (results Results) ListProblems() (problems []problem.Problem) {
	reported := results.listReportedKinds()
	for _, r := range results {
		if r.Failure != nil {
			problems = append(problems, r.describeFailure())
		}
		for _, p := range r.Findings {
			isRepeated := slices.ContainsFunc(problems, func(earlier problem.Problem) bool { return earlier.What == p.What })
			isKnownBetter := r.Check.Name != reportCheck && slices.Contains(reported, firstHandKinds[p.Kind])
			if p.Kind != nil && !isRepeated && !isKnownBetter {
				problems = append(problems, p)
			}
		}
	}
	problem.Sort(problems)
	problem.NameOtherGaps(problems)
	return problems
}

// firstHandKinds maps the kind of a prediction to the kind with which a relay reports that it has come true.
var firstHandKinds = map[*problem.Kind]*problem.Kind{problem.EventWaits: problem.EventWaits, problem.StartRefused: problem.Halted,
	problem.TableLocked: problem.TableLocked}

func (results Results) listReportedKinds() (kinds []*problem.Kind) {
	for _, r := range results {
		for _, p := range r.Findings {
			if r.Check.Name == reportCheck {
				kinds = append(kinds, p.Kind)
			}
		}
	}
	return kinds
}

// describeFailure returns Failure as a problem whose subject is the check's name.
func (r Result) describeFailure() problem.Problem {
	described := *r.Failure
	described.What = cmp.Or(r.Check.unread, "the check "+r.Check.Name+" could not be made") + ": " + described.What
	p := problem.FromFault(problem.NotChecked, &described)
	p.Subject = r.Check.Name
	return p
}

// UpdateBoard gives the board the findings of a survey. If a kind's check wasn't made, its last problems stay.
func (results Results) UpdateBoard(board *problem.Board) {
	isChecked := map[*problem.Kind]bool{problem.NotChecked: true}
	for _, r := range results {
		soFar, isSeen := isChecked[r.Check.Kind]
		isChecked[r.Check.Kind] = (soFar || !isSeen) && r.State != Skipped && r.Failure == nil
	}
	byKind := groupByKind(results.ListProblems())
	for _, k := range problem.Kinds {
		if isChecked[k] {
			board.Replace(k, byKind[k])
		}
	}
}
