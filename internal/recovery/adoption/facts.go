package adoption

import (
	"outbox-relay/checkpoint/record"
	"outbox-relay/sink/route"
)

// Facts describe both servers before the command changes anything.
type Facts struct {
	// Checkpoint is nil if the database has none for the slot.
	Checkpoint *record.Checkpoint
	Move       Move
	Database   Database
	Slot       Slot
	Stream     Stream
	// IsInterrupted is true if an earlier command has begun a takeover for this cluster, and hasn't finished it.
	IsInterrupted bool
	// DoubtfulSource is the source of the outbox's earlier events, if a start can't tell whether to keep it. Otherwise it is empty.
	DoubtfulSource string
	// ConsumersAhead describes each consumer whose position is beyond the end of its stream.
	ConsumersAhead []string
}

// Move says what separates an outbox from its stream.
type Move struct {
	// Rows is true if the checkpoint was written by another Postgres cluster.
	Rows bool
	// Stream is true if the checkpoint names another stream than the configuration.
	Stream bool
	// Owner is true if the stream's metadata names another cluster or slot.
	Owner bool
}

// Database describes the database and the settings of its outbox.
type Database struct {
	SystemID string
	Timeline int32
	// MayBeSetBack is true if the database may lack published events. A restart is enough, since it is all that shows of a disk snapshot.
	MayBeSetBack bool
	// LacksHistory is true if the timeline has changed, and the server withholds the timeline's history.
	LacksHistory bool
	// HasNewIDs is true if copying the database seems to have given the rows other ids.
	HasNewIDs bool
	// KeepsRows is true for OUTBOX_AFTER_PUBLISH=keep, and FollowsRows for OUTBOX_FOLLOW=rows.
	KeepsRows   bool
	FollowsRows bool
	// Backfills is true if the start of a new slot publishes the pending rows.
	Backfills bool
	Counters  []Counter
}

// Counter describes a table whose ids come from a sequence, or seem to come from a counter of the application.
type Counter struct {
	Table         string
	HasIntegerIDs bool
	// Sequence is the zero value if the application generates the ids itself.
	Sequence Sequence
	// HighestID is the table's highest id among the stream's last messages, or 0.
	HighestID int64
}

// Sequence describes the Postgres sequence that generates a table's ids.
type Sequence struct {
	// Name is qualified, and quoted for SQL.
	Name string
	// IsInExpression is true if the column's default does more than call nextval.
	IsInExpression bool
	Increment      int64
	Max            int64
	Cache          int64
	Cycles         bool
}

// Slot describes the replication slot.
type Slot struct {
	Name        string
	Exists      bool
	UnreadBytes int64
	State       SlotState
	// PredatesRestore is true if a dump was restored under the slot. Postgres may then be unable to decode its WAL.
	PredatesRestore bool
	// Fault is the error with which a start refuses the slot. It is nil if State is SlotUsable or SlotReplaceable.
	Fault error
}

// SlotState says what a start does with the slot.
type SlotState int

const (
	// SlotUsable means that a start reads the slot, or creates the first one.
	SlotUsable SlotState = iota
	// SlotReplaceable means that the slot is lost, and that a start replaces it and publishes the pending rows.
	SlotReplaceable
	// SlotMissedRows means that a start refuses, because it can't tell which rows the slot has missed.
	SlotMissedRows
	// SlotUnusable means that a start refuses until the operator has the slot replaced.
	SlotUnusable
	// SlotMisconfigured means that a start refuses for a reason that this command can't remove, such as a missing publication.
	SlotMisconfigured
)

// Stream describes the configured stream. With OUTBOX_STREAM_MODE=any, only Name is set.
type Stream struct {
	Name string
	// Last is the sequence of the last message.
	Last    uint64
	Content Content
	// Loss says which messages are missing, if Content is Damaged or Refillable.
	Loss string
	// OwnerSystem and OwnerSlot are from the stream's metadata. They are empty if it names no relay.
	OwnerSystem string
	OwnerSlot   string
	LastOrigin  Origin
	// FirstGone is the first sequence after the checkpoint whose message was consumed, expired or purged, or 0.
	FirstGone uint64
	// Undone counts the messages after the checkpoint whose events the database seems to have lost, including consumed and expired ones.
	Undone int
	// Unchecked counts the messages after the checkpoint whose events couldn't be checked against the database.
	Unchecked int
	// HasUnknownIDs is true if an earlier adopt command has skipped messages that it couldn't read, so that their ids are unknown.
	HasUnknownIDs bool
	// HandOverCommand is the shell command with which an administrator of NATS gives the stream to this relay.
	HandOverCommand string
	// CreateCommand is the shell command that creates the stream. It is empty if the relay may create the stream itself.
	CreateCommand string
	// InUse is the error for a stream that this relay hasn't used yet, if another outbox has published to it lately.
	InUse error
}

// Origin says which outbox the stream's last event comes from.
type Origin int

const (
	// UnknownOrigin means that none of the last messages names its outbox, as in an empty stream.
	UnknownOrigin Origin = iota
	// OurOrigin is this slot, in this cluster or in the checkpoint's.
	OurOrigin
	// ForeignOrigin is any other outbox.
	ForeignOrigin
)

// Content says how the stream's messages relate to the checkpoint.
type Content int

const (
	// Whole means that the stream has the checkpoint's message, or that there is nothing to compare.
	Whole Content = iota
	// Unproven means that the stream reaches the checkpoint's sequence, but the message there is gone or unknown.
	Unproven
	// Refillable means that the stream has lost messages, and that a start sends them again from the slot or their rows.
	Refillable
	// Damaged means that the stream has lost messages that no start sends again.
	Damaged
	// Absent means that the stream doesn't exist.
	Absent
)

// JudgeContent returns the Content of a stream that exists, and that no start refills. The loss is empty if no message is lost.
func JudgeContent(loss string, hasCheckpointMessage bool) Content {
	switch {
	case loss != "":
		return Damaged
	case hasCheckpointMessage:
		return Whole
	}
	return Unproven
}

func (f Facts) usesOwnStream() bool { return f.Stream.Name != route.AnyStream }

func (f Facts) changesMode() bool {
	return (f.Checkpoint.Stream != route.AnyStream) != f.usesOwnStream()
}

// comparesMessages reports whether both the last and the next relay have OUTBOX_STREAM_MODE=own.
func (f Facts) comparesMessages() bool { return f.usesOwnStream() && !f.changesMode() }

func (f Facts) hasMoved() bool { return f.Move != Move{} }

func (f Facts) hasLostMessages() bool {
	return f.Stream.Content == Refillable || f.Stream.Content == Damaged || f.Stream.Content == Absent
}

// IsResentByStart reports whether the stream has lost messages that a plain start of the relay sends again.
func (f Facts) IsResentByStart() bool { return f.Stream.Content == Refillable && !f.hasMoved() }

// countLaterMessages returns how many sequences the stream has after the checkpoint.
func (f Facts) countLaterMessages() uint64 {
	if !f.comparesMessages() {
		return 0
	}
	return f.Stream.Last - min(f.Stream.Last, f.Checkpoint.Sequence)
}
