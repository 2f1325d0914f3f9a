package checks

import (
	"cmp"
	"context"
	"errors"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/postgres"
)

// Run returns one result for each selected check that applies. A check that isn't selected stands in no other's way.
func Run(ctx context.Context, f *facts.Set, isSelected Selection) (results Results) {
	r := runner{facts: f, isSelected: isSelected, checks: map[string]*Check{}, results: map[string]Result{}, failures: map[string]bool{}}
	for _, c := range All {
		if c.applies == nil || c.applies(f.Settings) {
			r.checks[c.String()] = c
		}
	}
	for _, c := range All {
		if r.checks[c.String()] == c && isSelected(c) {
			results = append(results, r.findResult(ctx, c.String()))
		}
	}
	return results
}

type runner struct {
	facts      *facts.Set
	isSelected Selection
	// checks has those that apply, and results those that are made. The key is Check.String.
	checks  map[string]*Check
	results map[string]Result
	// failures has the text of each error so far. Only the first check that meets an error reports it.
	failures map[string]bool
}

// findResult makes a check at most once. For one that doesn't apply, the result is empty.
func (r *runner) findResult(ctx context.Context, name string) Result {
	c := r.checks[name]
	result, isMade := r.results[name]
	if isMade || c == nil {
		return result
	}
	if why := r.findObstacle(ctx, c); why != "" {
		result = skip(why)
	} else if r.isSelected(c) {
		result = r.makeCheck(ctx, c)
	}
	switch {
	case result.obstacle != "", result.isPassable:
	case result.State == Skipped:
		result.obstacle = result.Note
	case result.State == Fault:
		result.obstacle = name + " has failed"
	}
	result.Check = c
	r.results[name] = result
	return result
}

// findObstacle makes the checks that come before c, and returns why c is skipped; empty: it isn't.
func (r *runner) findObstacle(ctx context.Context, c *Check) string {
	for _, name := range c.needs {
		if why := r.findResult(ctx, name).obstacle; why != "" {
			return why
		}
	}
	for _, name := range c.causes {
		if r.findResult(ctx, name).holdsEvents() {
			return name + " has failed"
		}
	}
	return ""
}

func (r *runner) makeCheck(ctx context.Context, c *Check) Result {
	result, err := c.judge(ctx, r.facts)
	if err != nil {
		return r.describeError(c, err)
	}
	for _, f := range result.faults {
		result.Findings = append(result.Findings, newFinding(c.Kind, f))
	}
	result.State = cmp.Or(result.State, stateOf(c.Kind, r.facts.Settings))
	return result
}

func (r *runner) describeError(c *Check, err error) Result {
	failure := Explain(err)
	result := skip(failure.What)
	// A refused login has the same code as a missing privilege.
	lacksPrivilege := postgres.HasCode(err, pgerrcode.InsufficientPrivilege) && !errors.As(err, new(*pgconn.ConnectError))
	switch {
	case lacksPrivilege && postgres.IsCatalogDenied(err): // no grant of migrate covers that
		result.isPassable = true
	case lacksPrivilege:
		result.Note = "the role lacks a right that this check needs: see privileges"
	case c.Group == Relay && !postgres.IsLockConflict(err) && !postgres.HasCode(err, pgerrcode.QueryCanceled):
		result.isPassable = true // the next checks may succeed, and won't take long to fail
	}
	// A start waits for a lock, and doesn't fail.
	if c.isEssential() && !lacksPrivilege && !postgres.IsLockConflict(err) && !r.failures[failure.What] {
		result = reportAs(Fault, nil, failure)
	}
	if !r.failures[failure.What] {
		result.Failure = failure
	}
	r.failures[failure.What] = true
	return result
}

// Explain returns the words for an error of a fact. All lock conflicts have the same, since they usually have one cause.
func Explain(err error) *fault.Error {
	if postgres.IsLockConflict(err) {
		return &fault.Error{What: "somebody has locked the table", Remedy: fault.AwaitLockHolder, Cause: err}
	}
	return fault.Of(err)
}
