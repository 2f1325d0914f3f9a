package adoption

import (
	"fmt"

	"outbox-relay/internal/fault"
)

// refuse returns an error that names the next command, and the obstacles that this command overrides.
func (f Facts) refuse(given Flags) error {
	obstacles := f.listMoveObstacles()
	if f.Move.Owner || f.Move.Stream {
		// The slot's obstacles are left to a second command, since a flag that repairs the slot must not also take over a stream.
		given &^= StartOver
	} else {
		obstacles = append(obstacles, f.listSlotObstacles()...)
	}
	needed := collectFlags(obstacles, given)
	if f.changesMode() && needed.HasAny(StreamLost|StartOver) {
		return f.refuseChangeOfMode()
	}
	advice := "run " + needed.Command()
	switch {
	case len(obstacles) == 0:
		return &fault.Error{What: f.describeMove(), Remedy: "check both URLs and OUTBOX_STREAM, and keep a test copy away from the original's NATS. " +
			"If this database should publish to this stream, " + advice + " without flags"}
	case f.needsHandOver(needed):
		obstacles = append(obstacles, obstacle{what: f.describeOwner(), caution: "make sure that no other outbox uses this stream, since its relay would stop"})
		advice = "have an administrator of NATS hand the stream over, and then " + advice + ". This hands it over: " + f.Stream.HandOverCommand
	case f.Move.Owner:
		obstacles = append(obstacles, obstacle{what: f.describeOwner(), caution: "make sure that this database is no test copy, since that relay will stop"})
	case needed.HasAny(StartOver) && f.Database.KeepsRows && f.Database.Backfills:
		advice = "set OUTBOX_BACKFILL=false, and " + advice
	}
	return describeObstacles(obstacles, advice)
}

func (f Facts) describeMove() string {
	switch {
	case f.Move.Owner:
		return f.describeOwner()
	case f.Move.Stream:
		return fmt.Sprintf("the checkpoint belongs to stream %s, and OUTBOX_STREAM is %s", f.Checkpoint.Stream, f.Stream.Name)
	}
	return fmt.Sprintf("the checkpoint was written by Postgres cluster %s, and this is %s", f.Checkpoint.SystemID, f.Database.SystemID)
}

func (f Facts) describeOwner() string {
	s := f.Stream
	if s.OwnerSlot == "" {
		return fmt.Sprintf("the last event in stream %s is from another outbox", s.Name)
	}
	return fmt.Sprintf("stream %s belongs to another relay (slot %s of Postgres cluster %s)", s.Name, s.OwnerSlot, s.OwnerSystem)
}

func (f Facts) refuseChangeOfMode() error {
	former := "OUTBOX_STREAM_MODE=any"
	if !f.usesOwnStream() {
		former = "OUTBOX_STREAM_MODE=own and OUTBOX_STREAM=" + f.Checkpoint.Stream
	}
	return &fault.Error{What: "the last relay had " + former + ", and this command has the other mode",
		Remedy: "use the last relay's variables for this command, and change the mode afterwards"}
}

func (f Facts) refuseWithoutCheckpoint() error {
	advice := "start the relay"
	if f.Slot.Exists {
		advice = "make sure that nothing needs the slot, and run " + StartOver.Command()
	}
	if f.Move.Owner {
		advice = "have an administrator of NATS hand the stream over, which stops its relay, and then " + advice +
			". This hands it over: " + f.Stream.HandOverCommand
	}
	return &fault.Error{
		What: fmt.Sprintf("this database is new, or the copy has no checkpoint for slot %s: it isn't known which pending rows were published", f.Slot.Name),
		Remedy: "check OUTBOX_SLOT, and restore the tables outbox_relay_* together with the outbox if you can. Otherwise the relay begins as a " +
			"new installation: pending rows can REPEAT, and undone events aren't reported (see docs/tables.md#serial-ids-after-a-restore). To begin that way, " + advice}
}
