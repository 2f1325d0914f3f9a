// Package transit decides at a start whether copies of earlier sessions can still be on their way to the stream.
// A start that gives events other sequences than those sessions did must wait for such copies, which takes half a
// minute. The package is pure, so the simulation follows the same rules as the relay.
package transit

import (
	"slices"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/recovery"
	"outbox-relay/sink/window"
)

// History is one process's knowledge of the sessions before the present one. The zero value is that of a new process.
type History struct {
	epoch     int64     // of its last claim; 0: it has made none
	timeline  int32     // of the server at that claim
	promoted  time.Time // when it first claimed on that timeline, if it had claimed on another; otherwise zero
	streamEnd uint64    // the last sequence that its last session knew
}

// Epoch returns the epoch of the last claim.
func (h *History) Epoch() int64 { return h.epoch }

// Claim notes a claim of the checkpoint. It reports whether another process may have made the claim before, and
// so may have sent copies until now.
func (h *History) Claim(epoch int64, timeline int32, now time.Time) (followsOther bool) {
	followsOther = h.epoch == 0 || epoch != h.epoch+1
	if h.epoch != 0 && timeline != h.timeline {
		h.promoted = now
	}
	h.epoch, h.timeline = epoch, timeline
	return followsOther
}

// EndSession notes the last sequence that a session has read or seen acknowledged.
func (h *History) EndSession(sequence uint64) { h.streamEnd = sequence }

// LostClaimUntil returns until when a relay whose claim a failover has lost may have sent copies that must be
// awaited; zero if there is no such relay. last is the stream's last sequence.
//
// A session sends its first event alone. If the stream ends where this process left it, such a relay therefore has
// at most one copy under way, which fits only the next sequence. If that copy lands, our own first event is refused,
// and the message is read and compared. A stream that removes consumed messages may not leave the time for that.
func (h *History) LostClaimUntil(last uint64, removesConsumed bool) time.Time {
	if last == h.streamEnd && !removesConsumed {
		return time.Time{}
	}
	return h.promoted
}

// FollowsCleanStop reports whether the last session saw all its copies answered. bound is the checkpoint's. A restored
// checkpoint can tell of an older stop; the stream then has unmatched events.
func FollowsCleanStop(bound int, found window.Found) bool {
	return bound == 0 && found.Proved == 0 && !hasUnmatchedEvents(found)
}

// IsShiftHarmless reports whether no late copy can take another event's sequence, although other publishers have shifted
// the events. events is the number of all events that the slot has after the checkpoint.
//
// A copy of the first event that isn't stored expects at most the stream's present end, which is where it belongs.
// So it takes a second such event to do harm.
func IsShiftHarmless(plan recovery.Plan, found window.Found, events int) bool {
	slotHasAll := plan.Checkpoint.Phase == record.Streaming && plan.Left == 0 && plan.GoBack == nil
	return slotHasAll && !hasUnmatchedEvents(found) && found.Overtaken() < 0 && events <= found.Proved+1
}

// hasUnmatchedEvents reports whether a relay of this outbox has published events that the slot lacks.
func hasUnmatchedEvents(found window.Found) bool {
	return slices.ContainsFunc(found.Unmatched, func(m window.Message) bool { return m.Stranger == "" })
}
