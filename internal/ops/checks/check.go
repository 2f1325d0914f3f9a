// Package checks declares each question about a relay once, and runs the checks in the order of their needs.
// doctor, status, wait and the relay's survey select checks and print their results; they judge nothing themselves.
//
// check.go, result.go, runner.go and lines.go are the mechanism. Each other file has the checks of one subject.
package checks

import (
	"context"
	"slices"
	"strings"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/problem"
)

// The groups of checks. doctor lists each check of Postgres and NATS, and only the findings of the group Relay.
const (
	Postgres = "postgres"
	NATS     = "nats"
	Relay    = "relay"
)

// Scope says who runs a check besides doctor. Each scope includes the ones before it.
type Scope int

const (
	// DoctorOnly is for a check that is costly, gives advice, or is about the role and the user of the command.
	DoctorOnly Scope = iota
	// IdleStatus adds status while no relay holds the slot. A running relay has passed these checks with its own variables.
	IdleStatus
	// EachStatus is for a question that a running relay answers first-hand, so its survey leaves it out.
	EachStatus
	// EachSurvey is cheap enough to be repeated for as long as a relay runs.
	EachSurvey
)

// Check is one question. Two checks can have the same name if they apply under different settings.
type Check struct {
	Group string
	// Name is stable once it is released. Its default is the name of Kind.
	Name  string
	Scope Scope
	// Kind is that of its findings. Without one, only doctor shows them.
	Kind *problem.Kind

	// needs names the checks without which this one can't be made. One of another group has that group as a prefix.
	needs []string
	// causes names the checks of which this one's finding would only be a symptom. It is skipped if one of them holds up events.
	causes []string
	// applies is nil if the check applies under all settings.
	applies func(facts.Settings) bool
	// gaps are the kinds of recorded gaps that the check reports, if any.
	gaps []provenance.GapKind
	// unread begins the problem in status if the check can't be made. Its default names the check.
	unread string
	judge  judge
}

// judge returns an error if it can't answer its question.
type judge func(context.Context, *facts.Set) (Result, error)

// All has every check, in the order in which doctor lists them.
var All = slices.Concat(
	inGroup(Postgres, serverChecks, replicationChecks, tableChecks, publicationChecks, slotChecks, eventChecks),
	inGroup(NATS, natsChecks, ownStreamChecks, anyStreamChecks, limitChecks, permissionChecks),
	inGroup(Relay, relayChecks, latenessChecks, headroomChecks, gapChecks, passedRowChecks, incidentChecks, outcomeChecks,
		otherTableChecks, sharingChecks, partitionChecks, consumerChecks, tracingChecks),
)

// inGroup fills in the group, the default name, and the prefixes of needs and causes.
func inGroup(group string, subjects ...[]*Check) []*Check {
	all := slices.Concat(subjects...)
	for _, c := range all {
		c.Group = group
		if c.Name == "" {
			c.Name = c.Kind.Name
		}
		c.needs = qualifyNames(group, c.needs)
		c.causes = qualifyNames(group, c.causes)
	}
	return all
}

func qualifyNames(group string, names []string) (qualified []string) {
	for _, name := range names {
		if !strings.Contains(name, ".") {
			name = group + "." + name
		}
		qualified = append(qualified, name)
	}
	return qualified
}

func (c *Check) String() string { return c.Group + "." + c.Name }

// ReadsNATS reports whether the check needs a connection to NATS.
func (c *Check) ReadsNATS() bool {
	return c.Group == NATS || slices.ContainsFunc(c.needs, func(name string) bool { return strings.HasPrefix(name, NATS+".") })
}

// isEssential reports whether it is a fault if the check can't be made, since a start would fail in the same way.
func (c *Check) isEssential() bool {
	isNeeded := slices.ContainsFunc(All, func(other *Check) bool { return slices.Contains(other.needs, c.String()) })
	return c.Group != Relay && (isNeeded || c.Kind != nil && c.Kind.Effect == problem.BlocksAll)
}

// Finds reports whether a check finds problems of this kind without the relay.
func Finds(k *problem.Kind) bool {
	return k == problem.NotChecked || slices.ContainsFunc(All, func(c *Check) bool { return c.Kind == k })
}

// Selection reports whether a command wants a check.
type Selection func(*Check) bool

// ForDoctor selects all checks.
func ForDoctor(*Check) bool { return true }

// ForSurvey selects the checks that a relay repeats.
func ForSurvey(c *Check) bool { return c.Scope == EachSurvey }

// ForSpare selects the checks of status with which a spare judges the relay that holds the slot. The two may have other variables.
func ForSpare(c *Check) bool {
	return c.Scope >= EachStatus && !c.ReadsNATS() && c.Name != "variables"
}

// ForStatus returns the selection of status. It leaves NATS out if the command's variables name another stream than the relay's.
func ForStatus(ctx context.Context, f *facts.Set) Selection {
	scope := IdleStatus
	if f.HasRunningRelay(ctx) {
		scope = EachStatus
	}
	hasOtherStream := compareVariables(ctx, f) != nil
	return func(c *Check) bool { return c.Scope >= scope && (!hasOtherStream || !c.ReadsNATS()) }
}

// ForWait returns the selection of the problems with which wait fails. With OUTBOX_BACKFILL=false, rows with an unknown
// status may be left out on purpose.
func ForWait(s facts.Settings) Selection {
	return func(c *Check) bool {
		return c.Kind != nil && c.Kind.EndsWait && (c.Kind != problem.UnknownStatuses || s.Relay.Backfill)
	}
}

// ForWaiting returns the selection with which wait says why it takes long. That command needs only Postgres.
func ForWaiting(ctx context.Context, f *facts.Set) Selection {
	isIdle := !f.HasRunningRelay(ctx)
	return func(c *Check) bool {
		delaysRows := c.Kind != nil && c.Kind.Effect == problem.DelaysTable || c.Kind == problem.RowsLocked || c.Name == locksCheck
		return !c.ReadsNATS() && (delaysRows || c.Name == reportCheck || c.Name == "slot_creation" || isIdle && (c.Name == "start" || c.Name == "slot"))
	}
}

// ForGaps selects the checks of the recorded gaps, which an operator can accept.
func ForGaps(c *Check) bool { return len(c.gaps) > 0 }
