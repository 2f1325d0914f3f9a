package record

import (
	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
)

// A parked event holds its aggregate: later events of that aggregate are parked behind it, as followers. The parked events of one
// aggregate, in commit order, are its hold.

// HoldEntry is one event of a hold.
type HoldEntry struct {
	Aggregate event.Aggregate
	ID        string
	// IsFollower is true if the event is parked only because of an earlier one. It is set only when the entry is written.
	IsFollower bool
	// Position is set only for a follower that is listed before the checkpoint reaches it.
	Position event.Position
	// State is set only when the entry is read.
	State HoldState
}

// HoldState says what an event's row means for the later events of its aggregate.
type HoldState uint8

const (
	// Deleted means that the row is gone.
	Deleted HoldState = iota
	// Finished means that the row is published or cancelled.
	Finished
	// Blocking means that the row is pending, or is parked because of a fault of its own. Later events wait for it.
	Blocking
	// Following means that the row is parked only because of an earlier event. It is published once it is the first of its hold.
	Following
)

// IsOver reports whether later events no longer wait for the row.
func (s HoldState) IsOver() bool { return s == Deleted || s == Finished }

// Holds is what a session needs to know about the holds at its start.
type Holds struct {
	// Aggregates lists the aggregates that have a hold.
	Aggregates []event.Aggregate
	// Followers has the events after the checkpoint that an earlier session has listed as followers.
	Followers ListedFollowers
}

// ListedFollowers maps the ids of followers to their commit LSNs. None of these events was sent, so matching leaves them out.
type ListedFollowers map[string]pglogrepl.LSN

// Has reports whether an event from the slot is one of the followers.
func (f ListedFollowers) Has(e *event.Event) bool {
	commit, isListed := f[string(e.ID)]
	return isListed && commit == e.Position.Commit
}
