package recovery

// This file decides whether copies of earlier sessions can still be in transit to the stream. A start that gives events
// other sequences than those sessions did must wait for such copies, which takes half a minute.

import (
	"slices"

	"outbox-relay/checkpoint/record"
	"outbox-relay/sink/window"
)

// Claims remembers this process's last claim of the checkpoint. The zero value is that of a new process.
type Claims struct {
	epoch    int64 // of its last claim; 0: it has made none
	timeline int32 // of the server at that claim; 0: it has made none
}

// Epoch returns the epoch of the last claim.
func (c *Claims) Epoch() int64 { return c.epoch }

// Claim notes a claim of the checkpoint. It reports whether another process may have made the claim before, and
// so may have sent copies until now.
//
// Consecutive epochs rule that out only on one timeline, since a failover can lose a claim. The stream doesn't reveal
// such a relay either: its first copy can land after the stream was read, and it then sends many more.
func (c *Claims) Claim(epoch int64, timeline int32) (followsOther bool) {
	followsOther = epoch != c.epoch+1 || timeline != c.timeline
	c.epoch = epoch
	c.timeline = timeline
	return followsOther
}

// StoppedCleanly reports whether the checkpoint says that no event after it was sent. Its stored form is a Bound of 0.
func StoppedCleanly(cp record.Checkpoint) bool { return cp.Bound == 0 }

// AfterCleanStop returns the checkpoint with the record of a clean stop.
func AfterCleanStop(cp record.Checkpoint) record.Checkpoint {
	cp.Bound = 0
	return cp
}

// WithoutCleanStop returns the checkpoint without the record of a clean stop, because a relay may have run since.
func WithoutCleanStop(cp record.Checkpoint) record.Checkpoint {
	cp.Bound = max(cp.Bound, 1)
	return cp
}

// FollowsCleanStop reports whether the last session saw all its copies answered. A restored
// checkpoint can tell of an older stop; the stream then has unmatched events.
func FollowsCleanStop(cp record.Checkpoint, found window.Found) bool {
	return StoppedCleanly(cp) && found.Proved == 0 && !hasUnmatchedEvents(found)
}

// hasUnmatchedEvents reports whether a relay of this outbox has published events that the slot lacks.
func hasUnmatchedEvents(found window.Found) bool {
	return slices.ContainsFunc(found.Unmatched, func(m window.Message) bool { return m.Stranger == "" })
}
