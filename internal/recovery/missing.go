package recovery

import (
	"cmp"
	"slices"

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
	// MayMissRestarts is true if the stream's server can restart without changing Process or setting MayHaveRestarted.
	MayMissRestarts bool
	// CheckedUpTo is the stream's last sequence at the last loss check.
	CheckedUpTo uint64
	// IsSampled is true if messages across the list were read since the last sign of a restart. Until then, the server may count
	// messages that it has lost.
	IsSampled bool
}

// Verdict sorts the relay's recent messages that the stream lacks.
type Verdict struct {
	// Lost has the messages that must be sent again. Those after the checkpoint are still in the slot.
	Lost seqset.Set
	// Deleted has the listed messages that must stay away.
	Deleted seqset.Set
	// Unexplained has the messages that may be lost or removed on purpose. The relay reports them instead of resending them.
	Unexplained seqset.Set
	// NeedsSamples is true if more messages may be lost than the server knows.
	NeedsSamples bool
	// Server is the new value of record.Recent.Server. It keeps the evidence of a restart until the samples are read.
	Server string
}

// Judge finds the lost messages. A message is lost only if retention can't explain its absence, the stream's server has restarted
// since the last loss check, and a deliberate removal is unlikely to have gone unnoticed.
func (m Missing) Judge() Verdict {
	missing := m.Front.Union(m.Holes)
	watched := m.Recent.Watched()
	ours := watched.Union(seqset.Between(m.Recent.Sequence+1, m.UnrecordedUpTo))
	suspect := missing.Intersect(ours).Minus(m.Removable).Minus(m.explainFront())
	v := Verdict{Server: cmp.Or(m.Process, record.UnknownServer)}
	switch {
	case m.hasRestarted():
		v.Unexplained = suspect.Intersect(m.selectUnwatched())
		v.Lost = suspect.Minus(v.Unexplained)
		v.NeedsSamples = !m.IsSampled && !watched.Minus(missing).Minus(m.Removable).IsEmpty()
	case m.MayMissRestarts:
		v.Unexplained = m.selectFormerEnds(suspect.Intersect(watched))
	}
	if v.NeedsSamples {
		v.Server = m.Recent.Server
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

// selectUnwatched returns the sequences that somebody may have removed while no relay was watching.
//
// A power cut often stops the relay, too, and for long. So it still explains an old run of missing messages at the stream's end,
// which no purge of the oldest messages leaves.
func (m Missing) selectUnwatched() seqset.Set {
	ends := slices.DeleteFunc(slices.Clone(m.Holes), func(run seqset.Range) bool { return run.Last < m.Recent.Sequence })
	return m.selectUpTo(m.Recent.OldUpTo).Minus(ends).Union(m.selectUpTo(m.Recent.FindOutdated()))
}

// selectUpTo returns the sequences up to a listed one. The messages after the checkpoint have no entry, and count like the last one.
func (m Missing) selectUpTo(listed uint64) seqset.Set {
	if listed > 0 && listed == m.Recent.Sequence {
		listed = max(listed, m.UnrecordedUpTo)
	}
	return seqset.Between(1, listed)
}

// selectFormerEnds returns the ranges whose last sequence was the stream's last message for a second or more, at or after the last
// loss check. An unseen power cut leaves such a range, and new events may follow it before the relay looks again.
func (m Missing) selectFormerEnds(runs seqset.Set) seqset.Set {
	return slices.DeleteFunc(runs, func(run seqset.Range) bool { return run.Last < m.CheckedUpTo || !m.Recent.Pauses.Has(run.Last) })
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
