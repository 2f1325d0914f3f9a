// Package adoption plans the adopt command. The facts of both servers and the operator's flags go in, and a plan or a refusal
// comes out. It is pure: package startup of the relay reads the facts, and carries out the steps.
//
// The facts are independent, since a disaster can change all of them. Each harm is an obstacle that a flag overrides
// (obstacles.go). If the flags suffice, they select steps from one fixed order (steps.go).
package adoption

import (
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/sink/route"
)

// Request is what the operator has asked for.
type Request struct {
	Flags Flags
	// Silence is how long the stream must have had no new event before a takeover continues.
	Silence time.Duration
}

// DefaultSilence is twice the interval at which a running relay checks that it still owns its stream.
const DefaultSilence = time.Minute

// Plan is the result of Decide.
type Plan struct {
	// Steps is empty if there is nothing to do.
	Steps []Step
	// Warnings name the harms that no step can prevent or record.
	Warnings []string
	// Statements are SQL for the operator, which the last of the Warnings explains.
	Statements []string
}

// Has reports whether one of the steps has this action.
func (p Plan) Has(action Action) bool {
	return slices.ContainsFunc(p.Steps, func(s Step) bool { return s.Action == action })
}

// OnlyKeepsSource reports whether the plan leaves the checkpoint, the slot and the stream to the relay's next start.
func (p Plan) OnlyKeepsSource() bool { return len(p.Steps) == 1 && p.Has(KeepSource) }

// Decide returns the plan, or an error whose remedy leads to a plan.
func Decide(f Facts, r Request) (Plan, error) {
	plan, err := f.planCheckpoint(r)
	if err == nil && f.DoubtfulSource != "" {
		plan.Steps = append(f.describeSteps(0, KeepSource), plan.Steps...)
	}
	return plan, err
}

// planCheckpoint returns the plan for the checkpoint, the slot and the stream.
func (f Facts) planCheckpoint(r Request) (Plan, error) {
	if err := CheckMode(f.Stream.Name, r.Flags); err != nil {
		return Plan{}, err
	}
	if f.Checkpoint == nil {
		return f.decideWithoutCheckpoint(r.Flags &^ IDsKept)
	}
	if err := f.checkFlags(r.Flags); err != nil {
		return Plan{}, err
	}
	plan := Plan{Steps: f.describeSteps(r.Silence, f.listActions(r.Flags)...)}
	if plan.Has(CreateStream) || plan.Has(ContinueStream) {
		if f.Stream.Content == Absent && f.Stream.CreateCommand != "" {
			return Plan{}, &fault.Error{What: fmt.Sprintf("stream %s does not exist, and the relay may not create it", f.Stream.Name),
				Remedy: "first " + fault.SaveNATSStore + ". Then create it as a NATS administrator, and run this command again: " + f.Stream.CreateCommand}
		}
	}
	return f.addWarnings(plan), nil
}

// CheckMode refuses a flag that has no meaning for the configured stream. It needs no facts, so it can run before connecting.
func CheckMode(stream string, flags Flags) error {
	if stream != route.AnyStream || !flags.HasAny(StreamLost) {
		return nil
	}
	return &fault.Error{What: "--stream-lost is not needed with OUTBOX_STREAM_MODE=any, since the checkpoint refers to no stream",
		Remedy: "first " + fault.SaveNATSStore + ". If it is really lost, create the stream again, and publish the lost events with " + fault.Replay}
}

// CheckStart returns why a relay would refuse to start with these facts, with the remedy. It returns nil if it knows no reason.
func CheckStart(f Facts) error {
	switch {
	case f.Checkpoint == nil && (f.Move.Owner || f.Slot.Exists):
		return f.refuseWithoutCheckpoint()
	case f.Checkpoint == nil, f.Slot.State == SlotMisconfigured:
		return f.Slot.Fault
	case f.IsResentByStart(), !f.hasMoved() && f.changesMode():
		// Treat the stream as complete, since the relay's next start repairs it. That start resends lost messages from the slot, or
		// creates the stream if the relay is switching to OUTBOX_STREAM_MODE=own.
		f.Stream.Content = Whole
	}
	if f.hasMoved() || len(f.listMoveObstacles())+len(f.listSlotObstacles()) > 0 {
		return f.refuse(0)
	}
	return nil
}

// checkFlags returns an error if the flags are too few for these facts, or would take over a stream without being needed.
func (f Facts) checkFlags(flags Flags) error {
	consents := flags &^ IDsKept
	obstacles := f.listMoveObstacles()
	needed := collectFlags(obstacles, flags)
	switch {
	case consents.HasAny(SkipMissed) && f.Slot.State == SlotMisconfigured:
		return f.Slot.Fault
	case consents.HasAny(SkipMissed) && !flags.containsAll(collectFlags(f.listSlotObstacles(), flags)):
		return f.refuse(flags)
	case consents == SkipMissed && !f.Move.Rows && !f.Move.Stream:
		// This changes only the checkpoint's place in the slot, so the stream doesn't matter.
		return nil
	case consents == 0 && f.IsResentByStart():
		return nil
	case f.changesMode() && (consents.HasAny(StreamLost|StartOver) || f.Stream.Content == Absent && (consents == 0 || f.Move.Rows)):
		return f.refuseChangeOfMode()
	case f.changesMode() && !f.movesWith(flags) && !f.Move.Rows:
		return nil
	case !flags.containsAll(needed), f.needsHandOver(needed):
		return f.refuse(flags)
	case consents.HasAny(StartOver) && (f.Move.Owner || f.Move.Stream), f.Move.Owner && !needed.containsAll(consents):
		return f.refuse(flags)
	}
	return f.Stream.InUse
}

// movesWith reports whether the command carries out the move. It doesn't with --start-over, or if all its flags are unrelated to
// the move, since the database may be a test copy. The caller has checked that no needed flag is missing.
func (f Facts) movesWith(flags Flags) bool {
	consents := flags &^ IDsKept
	switch {
	case consents.HasAny(StartOver):
		return false
	case consents == 0, f.IsInterrupted && !f.Move.Owner:
		return true
	}
	return consents.HasAny(collectFlags(f.listMoveObstacles(), flags))
}

// needsHandOver reports whether only an administrator of NATS may give the stream to this relay. That is so if the move needs
// flags, and the stream may be another outbox's: an old backup of NATS looks the same as a wrong URL.
func (f Facts) needsHandOver(needed Flags) bool {
	s := f.Stream
	isOurs := s.OwnerSlot != "" && !f.Move.Owner
	if needed&^IDsKept == 0 || !f.hasMoved() || isOurs {
		return false
	}
	hasUnknownOwner := f.Move.Owner && (s.OwnerSlot != f.Slot.Name || s.OwnerSystem != f.Checkpoint.SystemID)
	return hasUnknownOwner || f.hasLostMessages() && s.LastOrigin == ForeignOrigin && (f.Move.Owner || needed.HasAny(StreamLost))
}

// decideWithoutCheckpoint plans steps only for --start-over. They drop the slot. Without a backfill, they also create a new
// slot and a checkpoint if the stream exists.
func (f Facts) decideWithoutCheckpoint(flags Flags) (Plan, error) {
	if f.DoubtfulSource != "" && !f.Slot.Exists && !f.Move.Owner {
		return Plan{}, nil // The copy has another slot's checkpoint, and this slot's first start needs only the source.
	}
	if !flags.HasAny(StartOver) || !f.Slot.Exists {
		if flags == 0 || flags == StreamLost || flags == SkipMissed && f.Slot.Exists {
			return Plan{}, f.refuseWithoutCheckpoint()
		}
		return Plan{}, nil
	}
	// A missing stream isn't created here, since its name could be a mistake.
	if f.Database.Backfills || f.Stream.Content == Absent {
		return Plan{Steps: f.describeSteps(0, DropSlot, LeaveSlotToNextStart)}, nil
	}
	if f.Move.Owner {
		return Plan{}, f.refuseWithoutCheckpoint()
	}
	if f.Stream.InUse != nil {
		return Plan{}, f.Stream.InUse
	}
	return Plan{Steps: f.describeSteps(0, DropSlot, CreateSlot, BeginAtSlot)}, nil
}
