package adoption

import (
	"fmt"
	"slices"
	"strings"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/recovery"
)

// obstacle is a fact that stops the relay until the operator accepts a harm.
type obstacle struct {
	what string
	// caution is what the operator should check or try first.
	caution string
	// flag is the one that a refusal advises. Each of the alternatives overrides the obstacle, too.
	flag         Flags
	alternatives Flags
}

func (o obstacle) isOverriddenBy(flags Flags) bool { return flags.HasAny(o.flag | o.alternatives) }

// collectFlags returns the flags that override all the obstacles. It prefers those that the operator has given.
func collectFlags(obstacles []obstacle, given Flags) (flags Flags) {
	for _, o := range obstacles {
		if o.isOverriddenBy(given) {
			flags |= given & (o.flag | o.alternatives)
		} else {
			flags |= o.flag
		}
	}
	return flags
}

// describeObstacles returns a fault that names the obstacles and their cautions, and ends with the advice.
func describeObstacles(obstacles []obstacle, advice string) *fault.Error {
	var facts, cautions []string
	for _, o := range obstacles {
		facts = append(facts, o.what)
		cautions = append(cautions, o.caution)
	}
	return &fault.Error{What: strings.Join(facts, "; and "), Remedy: strings.Join(cautions, ". Also ") + ". To continue all the same, " + advice}
}

// listMoveObstacles returns the obstacles that must be overridden together, since the steps for one would hide the others.
func (f Facts) listMoveObstacles() []obstacle {
	return slices.Concat(f.listStreamObstacles(), f.listCopyObstacles())
}

const checkNATS = "check OUTBOX_NATS_URL, OUTBOX_NATS_DOMAIN and OUTBOX_STREAM, and that all NATS servers are up"

const startInstead = "just start the relay, which sends all lost messages again from the slot"

// listStreamObstacles judges the messages up to the checkpoint.
func (f Facts) listStreamObstacles() []obstacle {
	s := f.Stream
	cp := f.Checkpoint
	switch {
	case s.Content == Absent && f.Move.Stream:
		return []obstacle{{flag: StreamEnd, caution: checkNATS,
			what: fmt.Sprintf("stream %s does not exist, and the checkpoint belongs to stream %s", s.Name, cp.Stream)}}
	case s.Content == Absent:
		return []obstacle{{flag: StreamLost, caution: "first " + fault.SaveNATSStore + ". Then " + checkNATS,
			what: fmt.Sprintf("stream %s does not exist", s.Name)}}
	case f.hasLostMessages() && f.Move.Stream:
		return []obstacle{{flag: StreamLost, alternatives: StreamEnd, caution: checkNATS,
			what: fmt.Sprintf("stream %s is no complete copy of stream %s: it ends at sequence %d, and lacks the checkpoint's message %d",
				s.Name, cp.Stream, s.Last, cp.Sequence)}}
	case f.IsResentByStart():
		return []obstacle{{flag: StreamLost, what: s.Loss, caution: startInstead}}
	case f.hasLostMessages():
		return []obstacle{{flag: StreamLost, what: s.Loss, caution: checkNATS}}
	case s.Content == Unproven && f.Move.Stream && cp.Phase != record.Creating:
		return []obstacle{{flag: StreamEnd, caution: "check OUTBOX_STREAM",
			what: fmt.Sprintf("stream %s no longer has message %d, which would show that it is stream %s", s.Name, cp.Sequence, cp.Stream)}}
	}
	return nil
}

// listCopyObstacles judges whether a database from another cluster shows which of its rows were published.
func (f Facts) listCopyObstacles() (found []obstacle) {
	if !f.Move.Rows {
		return nil
	}
	if f.Stream.FirstGone != 0 && !f.Database.KeepsRows {
		found = append(found, f.describeGoneMessage())
	}
	if f.hasUntraceableRows() {
		found = append(found, obstacle{flag: SkipMissed, alternatives: StartOver,
			what:    "with OUTBOX_AFTER_PUBLISH=keep the rows don't show what was published, and the copy was made before the other relay had stopped",
			caution: "stop the other relay and make the copy again, if the original still exists"})
	}
	if f.Database.HasNewIDs {
		found = append(found, obstacle{flag: IDsKept, alternatives: StartOver,
			what: "all rows are pending, and none has the id of a recent message: the ids of the rows have changed, or these events are from outbox_emit",
			caution: "restore table and data in one step, or with pg_restore --disable-triggers, " +
				"since a restore of the data alone fires the trigger that gives ids"})
	}
	return found
}

// hasUntraceableRows reports whether a copied database keeps its rows pending, and the old relay still ran after the copy.
func (f Facts) hasUntraceableRows() bool {
	return f.Move.Rows && f.Database.KeepsRows && (!recovery.StoppedCleanly(*f.Checkpoint) || f.countLaterMessages() > 0)
}

func (f Facts) describeGoneMessage() obstacle {
	return obstacle{flag: StreamEnd, alternatives: StartOver,
		what: fmt.Sprintf("message %d of stream %s, after the checkpoint at %d, is gone, so it isn't known which pending rows were published",
			f.Stream.FirstGone, f.Stream.Name, f.Checkpoint.Sequence),
		caution: "mark the rows that you know were delivered, since the relay will publish all that stay pending"}
}

const checkPostgres = "check that OUTBOX_POSTGRES_URL and the other variables are the relay's"

// listSlotObstacles returns the obstacles that the operator can override in a separate command. A move to another cluster has none, since it
// begins a new slot.
func (f Facts) listSlotObstacles() (found []obstacle) {
	if f.Move.Rows {
		return nil
	}
	switch f.Slot.State {
	case SlotUnusable:
		return []obstacle{{flag: StartOver, what: fault.Of(f.Slot.Fault).What, caution: checkPostgres}}
	case SlotMissedRows:
		if f.Slot.PredatesRestore {
			found = append(found, obstacle{flag: StartOver, alternatives: SkipMissed, caution: checkPostgres,
				what: fmt.Sprintf("slot %s is from before the restore of a dump, and the rows don't show what was published", f.Slot.Name)})
			break
		}
		found = append(found, obstacle{flag: SkipMissed, alternatives: StartOver, what: fault.Of(f.Slot.Fault).What, caution: checkPostgres})
	case SlotReplaceable:
		if f.Stream.FirstGone != 0 && !recovery.StoppedCleanly(*f.Checkpoint) {
			found = append(found, f.describeGoneMessage())
		}
	case SlotUsable, SlotMisconfigured:
	}
	if f.Database.LacksHistory {
		found = append(found, obstacle{flag: StreamEnd, alternatives: StartOver,
			what:    fmt.Sprintf("the server withholds the history of timeline %d", f.Database.Timeline),
			caution: fmt.Sprintf("restore the file pg_wal/%08X.history, if you have it", f.Database.Timeline)})
	}
	return found
}
