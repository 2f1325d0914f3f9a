// Package restore decides what a failover, a restore or a move of the database has cost. It is pure: package startup reads the facts,
// and records the verdicts.
//
// An event is undone if it was published, and the database has then lost its transaction. People cancel real orders for such a report,
// so it needs evidence that the database has gone back (evidence.go). undone.go judges the messages after the checkpoint, and
// left_out.go the rows that a move has left unpublished. Where the facts don't decide, the verdict is Unchecked.
package restore

import (
	"slices"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/transit"
	"outbox-relay/sink/window"
)

// Database describes how the database relates to its checkpoint, and so to the messages after that checkpoint.
type Database struct {
	// Origin identifies this outbox in its messages.
	Origin     string
	Checkpoint record.Checkpoint
	// IsCopy is true if the checkpoint was written in another cluster, database or table, as after the restore of a dump.
	IsCopy bool
	// IsRestoreRecorded is true if undone events were recorded after the checkpoint's last update.
	IsRestoreRecorded bool

	// Timeline is the server's present timeline.
	Timeline int32
	// Forks has the LSN at which the server has left each earlier timeline. It lacks the timelines that the server was never on.
	// It is nil if the server withholds its history.
	Forks map[int32]pglogrepl.LSN
	// WALEnd is where WAL ended when the checkpoint was read.
	WALEnd pglogrepl.LSN
	// HasRestarted is true if Postgres has started after the checkpoint's last update. The restore of a disk snapshot looks like that, too.
	HasRestarted bool
	// WALEndAtRestart is where WAL ended when Postgres started, or 0 if that isn't known.
	WALEndAtRestart pglogrepl.LSN

	Slot SlotComparison
	// ExpectsOthers is true if other publishers were seen in the stream, or have a subject there. A message that was consumed or has expired
	// may then have been theirs.
	ExpectsOthers bool
	// HasRowForEachEvent is true if, as far as the relay knows, each event has a row that stays in the table and keeps its creation time.
	HasRowForEachEvent bool
}

// SlotComparison says what the replication slot has shown about the messages that are judged.
type SlotComparison int

const (
	// NotYetCompared means that the slot is intact, and that the relay's next start will compare it with the messages.
	NotYetCompared SlotComparison = iota
	// NotComparable means that the slot is lost or has missed events, or that the operator has chosen to skip the comparison.
	NotComparable
	// NotInSlot means that the slot is intact, and doesn't have the events of these messages.
	NotInSlot
)

// HasSent reports whether a relay of this outbox has sent the message. Old releases and OUTBOX_HEADERS=minimal name no origin, so a
// message without one counts, unless its other headers show another sender.
func (db Database) HasSent(m window.Message) bool {
	return !m.Gone && m.Other == "" && (m.Origin == db.Origin || m.Origin == "" && m.Stranger == "")
}

// HasGoneBack reports whether there is evidence that the database was restored, or has lost transactions in a failover. A restart or
// a new timeline alone is none. Pass the messages after the checkpoint, without those whose events the slot has.
func (db Database) HasGoneBack(messages []window.Message) bool {
	return db.IsCopy || db.IsRestoreRecorded || slices.ContainsFunc(messages, db.isEvidence)
}

// MayHaveGoneBack is like HasGoneBack, but a new timeline is enough.
func (db Database) MayHaveGoneBack(messages []window.Message) bool {
	return db.hasNewTimeline() || db.HasGoneBack(messages)
}

func (db Database) hasNewTimeline() bool { return db.Timeline != db.Checkpoint.Timeline }

// isEvidence reports whether the message can only be explained by a database that has gone back.
func (db Database) isEvidence(m window.Message) bool {
	wasInterrupted := db.HasRestarted || db.hasNewTimeline()
	// A relay records its start before it sends anything. So if the checkpoint shows a clean stop, the database has lost that record.
	followsCleanStop := transit.StoppedCleanly(db.Checkpoint)
	switch {
	case m.Gone:
		return wasInterrupted && !db.ExpectsOthers && (followsCleanStop || db.Slot == NotInSlot)
	case !db.HasSent(m), m.Sequence <= db.Checkpoint.Sequence:
		return false
	case !wasInterrupted && db.Slot != NotComparable:
		// This database has run without a break, so the message is from a clone of it.
		return false
	case followsCleanStop, db.isFromLostTimeline(m), db.isBeyondWAL(m):
		return true
	}
	return wasInterrupted && db.Slot == NotInSlot && m.Commit > db.Checkpoint.Position.Commit && !db.hasCommittedBeforeFork(m)
}

// isFromLostTimeline reports whether the message's sender was on a timeline that the checkpoint doesn't know. A relay writes its
// timeline into the checkpoint before it sends anything.
func (db Database) isFromLostTimeline(m window.Message) bool {
	_, isAncestor := db.Forks[m.Timeline]
	isKnownStranger := db.Forks != nil && !isAncestor && m.Timeline != db.Timeline
	return m.Timeline != 0 && (m.Timeline > db.Checkpoint.Timeline || isKnownStranger)
}

// isBeyondWAL reports whether the message's transaction has committed at a position that this server's WAL didn't reach.
func (db Database) isBeyondWAL(m window.Message) bool {
	if fork, isAncestor := db.Forks[m.Timeline]; isAncestor {
		return m.Commit >= fork
	}
	// No relay has published since the restart, or it would have updated the checkpoint.
	isAfterRestart := db.HasRestarted && db.WALEndAtRestart != 0 && m.Commit > db.WALEndAtRestart
	return m.Commit > db.WALEnd || isAfterRestart
}

// hasCommittedBeforeFork reports whether the message's position proves that this server has its transaction. It proves nothing on
// today's timeline, since a restored snapshot writes other transactions to the same positions.
func (db Database) hasCommittedBeforeFork(m window.Message) bool {
	return !db.IsCopy && m.Commit != 0 && m.Commit < db.Forks[m.Timeline]
}
