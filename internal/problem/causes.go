package problem

import (
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
)

// Group is a problem with the others that only follow from it.
type Group struct {
	Cause        Problem
	Consequences []Problem
}

func (g Group) listProblems() []Problem { return append([]Problem{g.Cause}, g.Consequences...) }

// StopsAllEvents reports whether one of the group's problems does.
func (g Group) StopsAllEvents() bool {
	return slices.ContainsFunc(g.listProblems(), func(p Problem) bool { return p.Kind.StopsAllEvents() })
}

// IsOutage reports whether the group stops all events, or makes them late.
func (g Group) IsOutage() bool { return g.StopsAllEvents() || HasKind(g.listProblems(), Late) }

// Remedy returns the cause's remedy. If that of a consequence repeats it and then adds more choices, these are included.
func (g Group) Remedy() string {
	remedy := g.Cause.Fault().PrintableRemedy()
	for _, p := range g.Consequences {
		if _, more, isRepeated := strings.Cut(p.Remedy, g.Cause.Remedy); isRepeated && more != "" {
			return remedy + more
		}
	}
	return remedy
}

// consequences lists the kinds that end by themselves when their cause is fixed. It must have no cycle.
var consequences = map[*Kind][]*Kind{
	SessionFailed:         {NoRelay, SlowStart},
	SlowStart:             {NoRelay},
	SlotAwaitsPrepared:    {SlowStart},
	SlotAwaitsTransaction: {SlowStart},
	Halted:                {NoRelay},
	StreamRefuses:         {Interrupted},
	RecordingRefused:      {Unrecorded},
	Invisible:             {SlowRecord, Unrecorded, NotAdvancing},
	SlowRecord:            {Unrecorded},
	StartRefused:          {NoRelay},
	TableFailing:          {EventAwaitsTable},
	TableLocked:           {SlowStart, RequestAwaitsLock, Unrecorded, NotAdvancing, RowsLocked},
}

// preventedChecks has the name of the check that can't be made during a problem of each kind.
var preventedChecks = map[*Kind]string{Interrupted: "connection", TableLocked: "rows"}

// explains reports whether the other problem follows from p.
func (p Problem) explains(other Problem) bool {
	switch other.Kind {
	case Late:
		return p.Kind.HoldsEvents() || p.Kind == TableLocked && strings.Contains(other.What, p.What)
	case RowsUnreadable, TableUnavailable:
		return p.Kind == TableLocked && (isAboutLockedTable(other, p) || isLockTimeout(other))
	case EventWaits: // only if both have the same cure
		return p.Kind == StreamRefuses && strings.Contains(other.Remedy, p.Remedy)
	case NotChecked:
		return other.Subject != "" && other.Subject == preventedChecks[p.Kind]
	}
	return slices.Contains(consequences[p.Kind], other.Kind)
}

// lockedTable matches a table's name in the text of a TableLocked.
var lockedTable = regexp.MustCompile(`(table ".*?") is locked`)

// isAboutLockedTable compares the texts, since a problem that comes from a relay as JSON has no Subject.
func isAboutLockedTable(p, lock Problem) bool {
	return slices.ContainsFunc(lockedTable.FindAllStringSubmatch(lock.What, -1), func(match []string) bool {
		return strings.Contains(p.What, "("+match[1]+")")
	})
}

// isLockTimeout finds a table that fails because another is locked, such as that of the checkpoints.
func isLockTimeout(p Problem) bool {
	return strings.Contains(p.What, "SQLSTATE "+pgerrcode.LockNotAvailable)
}

// GroupByCause puts each problem into one group. The groups are in the order of their first problems.
func GroupByCause(problems []Problem) (groups []Group) {
	for _, p := range problems {
		cause := findRootCause(p, problems)
		i := slices.IndexFunc(groups, func(g Group) bool { return g.Cause == cause })
		if i < 0 {
			i = len(groups)
			groups = append(groups, Group{Cause: cause})
		}
		if p != cause {
			groups[i].Consequences = append(groups[i].Consequences, p)
		}
	}
	return groups
}

// findRootCause returns p itself if none of the problems explains it.
func findRootCause(p Problem, problems []Problem) Problem {
	for _, cause := range problems {
		if cause.explains(p) {
			return findRootCause(cause, problems)
		}
	}
	return p
}
