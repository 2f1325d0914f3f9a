package recovery

import (
	"cmp"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/seqset"
)

// This file tells the messages that a crash of NATS has lost from those that retention or a person has removed.

// Missing has the facts about the messages that a stream lacks, although it has kept their sequences.
type Missing struct {
	Recent record.Recent
	// UnrecordedUpTo is the sequence up to which the relay may have sent messages after the checkpoint. It is 0 if it has sent none.
	UnrecordedUpTo uint64

	// Front, Holes and Removable are documented at streamview.MissingSequences.
	Front, Holes, Removable seqset.Set
	// Process is the id of the process that serves the stream, or empty if the relay can't tell.
	Process string
	// MayHaveRestarted is true if the relay has started, reconnected or seen a new leader since the last loss check. It matters only
	// if Process or Recent.Server is empty.
	MayHaveRestarted bool
}

// Verdict sorts the relay's recent messages that the stream lacks.
type Verdict struct {
	// Lost has the messages that must be sent again. Those after the checkpoint are still in the slot.
	Lost seqset.Set
	// Deleted has the listed messages that must stay away.
	Deleted seqset.Set
	// Server is the new value of record.Recent.Server.
	Server string
}

// Judge finds the lost messages. A message is lost only if retention can't explain its absence, and the stream's server has restarted
// since the last loss check.
func (m Missing) Judge() Verdict {
	missing := m.Front.Union(m.Holes)
	watched := m.Recent.Watched()
	v := Verdict{Server: cmp.Or(m.Process, record.UnknownServer)}
	if m.hasRestarted() {
		ours := watched.Union(seqset.Between(m.Recent.Sequence+1, m.UnrecordedUpTo))
		v.Lost = missing.Intersect(ours).Minus(m.Removable).Minus(m.explainFront())
	}
	v.Deleted = missing.Intersect(watched).Minus(v.Lost)
	return v
}

func (m Missing) hasRestarted() bool {
	if m.Process == "" || m.Recent.Server == "" {
		return m.MayHaveRestarted
	}
	return m.Recent.Server != m.Process
}

// explainFront returns the sequences before the first message that count as expired or purged. Without the process's id, a restart
// is only a guess, which isn't enough to undo what looks like a purge.
func (m Missing) explainFront() seqset.Set {
	if m.Process == "" {
		return m.Front
	}
	return m.Front.Intersect(seqset.Between(1, m.Recent.ExpiredUpTo))
}

// Rewind has the sequence to which the checkpoint goes back if the stream has lost its end. The listed messages after it are lost.
type Rewind struct {
	Sequence uint64
	// IsVerified is true if the stream has one of the listed messages at or before Sequence. That proves that it is the same stream.
	IsVerified bool
}
