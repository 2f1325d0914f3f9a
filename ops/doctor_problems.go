package ops

import (
	"context"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
)

// checkProblems adds the problems that status reports and that no other check covers, each under the name of its
// kind. Doctor judges the two servers, so a problem that only the running relay reports is a warning.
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
		var faults []*fault.Error
		for _, p := range status.found {
			if p.Kind == k && k.Check == "" {
				faults = append(faults, p.Fault())
			}
		}
		switch {
		case faults == nil:
		case k == problem.NotChecked:
			e.skip(joinFaults(faults).What, "problems")
		case hasFinder(k) && (k.Effect == problem.BlocksAll || k.EndsWait):
			e.add(k.Name, stateFault, joinFaults(faults))
		default:
			e.warn(k.Name, joinFaults(faults))
		}
	}
}

func (e *examination) newAdmin() Admin {
	return Admin{Postgres: e.Config.Postgres, Table: e.Config.Table, Sink: e.Config.Sink(e.system), HTTP: e.HTTP,
		StayUp: e.Config.StayUp, NoBackfill: !e.Config.Backfill}
}
