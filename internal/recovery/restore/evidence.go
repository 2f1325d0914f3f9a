// Package restore decides which events were lost in a failover, a restore or a move of the database. It does no I/O: package startup reads
// the facts, and records the results.
//
// Operators cancel real orders when an event is reported as undone. So that report needs evidence that the database has lost transactions
// (evidence.go). undone.go judges the messages after the checkpoint. left_out.go judges the rows that a move has left unpublished. If the
// facts allow no conclusion, the verdict is Unchecked.
package restore

import (
	"slices"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/recovery"
	"outbox-relay/sink/window"
)

// Database has the facts that show whether the database may have lost transactions since its checkpoint was written.
type Database struct {
	// Origin identifies this outbox in its messages.
	Origin     string
	Checkpoint record.Checkpoint
	// IsCopy is true if the checkpoint was written in another cluster, database or table, as after the restore of a dump.
	IsCopy bool
	// IsRestoreRecorded is true if the relay has already reported this restore, in a start that then failed.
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
	// ExpectsOthers is true if other publishers were seen in the stream, or if the stream has a subject that the relay never uses. A
	// consumed or expired message may then have been somebody else's.
	ExpectsOthers bool
	// HasRowForEachEvent is true if, as far as the relay knows, every event comes from a row, and nothing deletes rows or changes their
	// creation times.
	HasRowForEachEvent bool
}

// SlotComparison says whether the messages were compared with the events in the replication slot, and with what result.
type SlotComparison int

const (
	// NotYetCompared means that the slot is intact, and that the relay's next start will match the slot's events with the messages.
	NotYetCompared SlotComparison = iota
	// NotComparable means that the messages won't be matched with the slot's events. Either the slot is lost or incomplete, or the
	// operator has told adopt to skip the messages.
	NotComparable
	// NotInSlot means that the slot is intact, and doesn't have the events of these messages.
	NotInSlot
)

// HasSent reports whether a relay of this outbox has sent the message. Messages of old releases, and those with OUTBOX_HEADERS=minimal,
// have no origin header. They are assumed to be ours, unless other headers show a different sender.
func (db Database) HasSent(m window.Message) bool {
	return !m.Gone && m.Other == "" && (m.Origin == db.Origin || m.Origin == "" && m.Stranger == "")
}

// HasGoneBack reports whether there is evidence that the database has lost transactions, in a restore or a failover. A restart or a new
// timeline doesn't count as evidence.
//
// Pass the messages after the checkpoint. Leave out the ones that matching has found in the slot.
func (db Database) HasGoneBack(messages []window.Message) bool {
	return db.IsCopy || db.IsRestoreRecorded || slices.ContainsFunc(messages, db.isEvidence)
}

// MayHaveGoneBack returns true if there is evidence of a restore, or if the timeline has changed.
func (db Database) MayHaveGoneBack(messages []window.Message) bool {
	return db.hasNewTimeline() || db.HasGoneBack(messages)
}

func (db Database) hasNewTimeline() bool { return db.Timeline != db.Checkpoint.Timeline }

// isEvidence reports whether the message proves that the database has lost transactions.
func (db Database) isEvidence(m window.Message) bool {
	wasInterrupted := db.HasRestarted || db.hasNewTimeline()
	// A relay clears the record of a clean stop before it sends anything. So a message after a clean stop shows that the database has lost
	// a later update of the checkpoint.
	followsCleanStop := recovery.StoppedCleanly(db.Checkpoint)
	switch {
	case m.Gone:
		return wasInterrupted && !db.ExpectsOthers && (followsCleanStop || db.Slot == NotInSlot)
	case !db.HasSent(m), m.Sequence <= db.Checkpoint.Sequence:
		return false
	case !wasInterrupted && db.Slot != NotComparable:
		// This database has run without interruption, so it can't have lost anything. A relay on a copy of this database must have sent
		// the message.
		return false
	case followsCleanStop, db.isFromLostTimeline(m), db.isBeyondWAL(m):
		return true
	}
	return wasInterrupted && db.Slot == NotInSlot && m.Commit > db.Checkpoint.Position.Commit && !db.hasCommittedBeforeFork(m)
}

// isFromLostTimeline reports whether the message was sent on a timeline that the database has lost. That is a newer timeline than the
// checkpoint's, or one that this server was never on. A relay always writes its timeline into the checkpoint before it sends a message.
func (db Database) isFromLostTimeline(m window.Message) bool {
	_, isAncestor := db.Forks[m.Timeline]
	isKnownStranger := db.Forks != nil && !isAncestor && m.Timeline != db.Timeline
	return m.Timeline != 0 && (m.Timeline > db.Checkpoint.Timeline || isKnownStranger)
}

// isBeyondWAL reports whether the message's commit LSN lies past the end of this server's WAL, on the message's timeline.
func (db Database) isBeyondWAL(m window.Message) bool {
	if fork, isAncestor := db.Forks[m.Timeline]; isAncestor {
		return m.Commit >= fork
	}
	// The message was sent before the restart, since the checkpoint hasn't changed since then. If its commit LSN is past the point where
	// recovery ended, WAL was lost.
	isAfterRestart := db.HasRestarted && db.WALEndAtRestart != 0 && m.Commit > db.WALEndAtRestart
	return m.Commit > db.WALEnd || isAfterRestart
}

// hasCommittedBeforeFork reports whether the message's transaction committed on an earlier timeline, before the server left that timeline.
// The server then has the transaction. On the current timeline, an LSN proves nothing: after the restore of a disk snapshot, other
// transactions get the same LSNs.
func (db Database) hasCommittedBeforeFork(m window.Message) bool {
	return !db.IsCopy && m.Commit != 0 && m.Commit < db.Forks[m.Timeline]
}
