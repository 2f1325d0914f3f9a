package restore

import (
	"slices"
	"strings"

	"outbox-relay/sink/window"
)

// Verdict says what has become of an event or a row.
type Verdict int

const (
	// Intact means that nothing is lost.
	Intact Verdict = iota
	// Unchecked means that something may be lost, and that the relay can't find out.
	Unchecked
	// Lost means that something has probably gone missing: either a published event is no longer in the database, or a row never reached
	// the stream.
	Lost
)

// Rows is the result of looking up rows by their ids.
type Rows struct {
	// Found has the rows that exist.
	Found map[string]window.Evidence
	// Unreadable has the ids whose table couldn't be read.
	Unreadable map[string]bool
	// Pending is the number of pending rows in all tables, or nil if it is unknown. Counting may stop at the number of consumed messages.
	Pending *int
}

// Findings lists the messages whose events are undone, and those that couldn't be checked.
type Findings struct {
	Undone    []window.Message
	Unchecked []window.Message
}

// ListSuspects returns the messages whose events the database may have lost. It doesn't look at rows yet. Pass the messages after the
// checkpoint, except the ones that matching has found in the slot.
func (db Database) ListSuspects(messages []window.Message) []window.Message {
	mayBeSnapshot := db.HasRestarted && db.Slot == NotComparable
	if !mayBeSnapshot && !db.MayHaveGoneBack(messages) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(messages), func(m window.Message) bool {
		return !m.Gone && (!db.HasSent(m) || db.hasCommittedBeforeFork(m) && !m.Undone)
	})
}

// FindUndone returns the messages whose events are undone, and those that can't be verified. Pass the same messages as to ListSuspects,
// and the rows that were found for the suspects.
func (db Database) FindUndone(messages []window.Message, rows Rows) (found Findings) {
	hasGoneBack := db.HasGoneBack(messages)
	var intactUpTo uint64
	if !hasGoneBack {
		intactUpTo = db.findLastProvenMessage(messages, rows)
	}
	suspects := slices.DeleteFunc(db.ListSuspects(messages), func(m window.Message) bool { return m.Sequence != 0 && m.Sequence <= intactUpTo })
	// The relay marks a row as published only together with the checkpoint. So each message after the checkpoint has a pending row, and
	// too few pending rows show that the database has lost some. This reasoning fails if other clients may have published some of the
	// messages.
	mayBeOthers := db.ExpectsOthers || db.Checkpoint.Foreign
	if db.HasRowForEachEvent && !mayBeOthers && rows.Pending != nil && *rows.Pending < CountGone(suspects) {
		hasGoneBack = true
	}
	for _, m := range suspects {
		switch db.judgeSuspect(m, rows, hasGoneBack) {
		case Lost:
			found.Undone = append(found.Undone, m)
		case Unchecked:
			found.Unchecked = append(found.Unchecked, m)
		case Intact:
		}
	}
	return found
}

// CountGone returns how many of the messages are consumed or expired.
func CountGone(messages []window.Message) (count int) {
	for _, m := range messages {
		if m.Gone {
			count += 1 + m.Before
		}
	}
	return count
}

// findLastProvenMessage returns the sequence of the newest message whose transaction is known to be in the database, or 0. It considers
// only events that came from the slot. Those are published in commit order, so all earlier transactions are in the database, too.
func (db Database) findLastProvenMessage(messages []window.Message, rows Rows) uint64 {
	for _, m := range slices.Backward(messages) {
		hasItsRow := m.Created != "" && rows.Found[m.ID].Created == m.Created
		if db.HasSent(m) && !m.Undone && m.Commit != 0 && (hasItsRow || db.hasCommittedBeforeFork(m)) {
			return m.Sequence
		}
	}
	return 0
}

func (db Database) judgeSuspect(m window.Message, rows Rows, hasGoneBack bool) Verdict {
	ids := ListRowIDs(m)
	if m.Undone && len(ids) > 0 {
		// The message's transaction is lost, so its id may have been given to a new row. Don't look at that row. If the message is a
		// replay, look only for the original row, which has the id without the suffix.
		ids = ids[1:]
	}
	for _, id := range ids {
		row, exists := rows.Found[id]
		// Without evidence of a restore, assume that a row with the same creation time is the same event, even if the application has
		// edited its payload.
		isEdited := !hasGoneBack && m.Created != "" && row.Created == m.Created
		switch {
		case exists && (m.Agrees(row) || isEdited):
			return Intact
		case rows.Unreadable[id]:
			return Unchecked
		}
	}
	_, hasRow := rows.Found[m.ID]
	mayBeEdited := hasRow && m.Created == ""
	if hasGoneBack || db.HasRowForEachEvent && !m.Gone && !mayBeEdited {
		return Lost
	}
	return Unchecked
}

// ListRowIDs returns the ids that the message's row can have. The first is the message's own id. The second lacks the suffix
// ":<run>", which a replay or sweep adds. Both are possible, since a row's own id can contain a colon.
func ListRowIDs(m window.Message) []string {
	if m.Gone || m.Other != "" {
		return nil
	}
	if colon := strings.LastIndexByte(m.ID, ':'); colon > 0 {
		return []string{m.ID, m.ID[:colon]}
	}
	return []string{m.ID}
}
