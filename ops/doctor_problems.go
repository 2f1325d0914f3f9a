package ops

import (
	"context"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

// report adds a check from the finders whose kinds name it. good is a format for its text if they find nothing.
func (e *examination) report(ctx context.Context, name, good string, args ...any) {
	found := e.inspection.run(ctx, func(f finder) bool { return f.kind.Check == name })
	if len(found) == 0 {
		e.ok(name, good, args...)
		return
	}
	e.addProblems(name, found[0].Kind, found)
}

// addProblems adds one check for those of the problems that have this kind. Whatever stops all events is a fault, except that no relay runs. So is
// a problem that fails wait, unless anybody who may connect can cause it, or its rows may be left out on purpose.
func (e *examination) addProblems(name string, k *problem.Kind, found []problem.Problem) {
	var faults []*fault.Error
	for _, p := range found {
		if p.Kind == k {
			faults = append(faults, p.Fault())
		}
	}
	isExcused := k == problem.NoRelay || k == problem.Skipped || k == problem.UnknownStatuses && !e.Config.Backfill
	switch {
	case faults == nil:
	case k == problem.NotChecked:
		e.skip(joinFaults(faults).What, name)
	case !isExcused && (k.Effect == problem.BlocksAll || k.EndsWait):
		e.add(name, stateFault, joinFaults(faults))
	default:
		e.warn(name, joinFaults(faults))
	}
}

// checkProblems adds the problems that status reports and that no other check covers, each under the name of its kind.
func (e *examination) checkProblems(ctx context.Context) {
	if e.sql == nil || !e.table || e.server.Recovery {
		return // the checks of Postgres have said why
	}
	admin := e.newAdmin()
	admin.withoutNATS = e.stream == nil || e.stream.Faults.First() != nil
	status, err := admin.read(ctx, func(f finder) bool { return f.kind.Check == "" || f.kind.Effect == problem.BlocksAll })
	if err != nil {
		e.skip(err.Error(), "problems")
		return
	}
	for _, k := range problem.Kinds {
		if k == problem.NotChecked {
			e.addProblems("problems", k, status.found)
		} else if k.Check == "" {
			e.addProblems(k.Name, k, status.found)
		}
	}
}

func (e *examination) newAdmin() Admin {
	return Admin{Postgres: e.Config.Postgres, Table: e.Config.Table, Sink: e.Config.Sink(e.system), HTTP: e.HTTP,
		StayUp: e.Config.StayUp, NoBackfill: !e.Config.Backfill, lockLimit: postgres.CheckLockLimit}
}
