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
	// Lost means that an event seems to be undone, or that a row seems to be left unpublished.
	Lost
)

// Rows is the result of looking up rows by their ids.
type Rows struct {
	// Found has the rows that exist.
	Found map[string]window.Evidence
	// Unreadable has the ids whose table couldn't be read.
	Unreadable map[string]bool
}

// Findings sorts messages by their verdict. Intact ones are left out.
type Findings struct {
	Undone    []window.Message
	Unchecked []window.Message
}

// ListSuspects returns the messages whose events the database may have lost, before their rows are considered.
// Pass the messages after the checkpoint, without those whose events the slot has.
func (db Database) ListSuspects(messages []window.Message) []window.Message {
	mayBeSnapshot := db.HasRestarted && db.Slot == NotComparable
	if !mayBeSnapshot && !db.MayHaveGoneBack(messages) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(messages), func(m window.Message) bool {
		return !m.Gone && (!db.HasSent(m) || db.hasCommittedBeforeFork(m) && !m.Undone)
	})
}

// FindUndone judges the same messages as ListSuspects. rows must cover the ids that ListRowIDs returns for the suspects.
func (db Database) FindUndone(messages []window.Message, rows Rows) (found Findings) {
	hasGoneBack := db.HasGoneBack(messages)
	var intactUpTo uint64
	if !hasGoneBack {
		intactUpTo = db.findLastProvenMessage(messages, rows)
	}
	for _, m := range db.ListSuspects(messages) {
		if m.Sequence != 0 && m.Sequence <= intactUpTo {
			continue
		}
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

// findLastProvenMessage returns the sequence of the last message from the slot whose transaction the database has, or 0. Such messages are
// in commit order, so the database has the transactions of all earlier messages, too.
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
		// The transaction is lost, so a row with this id is another event. But the row that a replay has sent again can still exist.
		ids = ids[1:]
	}
	for _, id := range ids {
		row, exists := rows.Found[id]
		// Without evidence of a restore, a row with the same creation time and another payload was edited by the application.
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
