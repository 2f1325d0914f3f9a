package pipeline

// If one of several tables stays locked, the relay normally skips its rows. They stay pending, and the periodic search for pending
// rows publishes them later. This file has the two cases in which that would lose or repeat an event.

import (
	"slices"

	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/problem"
)

// mustAwaitTable reports whether the first unreadable row belongs to an insert that is being resent, because the stream has lost its
// message. That row is marked as published, so no search for pending rows would find it later. Resent inserts come before all others.
func (rr *rowReader) mustAwaitTable(readings []reading) bool {
	first := slices.IndexFunc(readings, func(r reading) bool { return r.page != nil && r.page.Unreadable })
	if first < 0 || !rr.isRepeat(&readings[first].insert.event) {
		return false
	}
	rr.report.Board.Raise(problem.RequestAwaitsLock, "", "id", readings[first].insert.id)
	return true
}

// noteUnreadableRow handles an event that an earlier session has stored, if its message has left the stream and its row can't be
// read now. Leaving the row pending would repeat the event. So the relay notes which version of the row was sent, and marks the
// row as published later if it still has that version.
func (rr *rowReader) noteUnreadableRow(was origin, id string) {
	sent := rr.changes.sentVersion(was)
	if sent.Digest == (rowversion.Digest{}) {
		// An unknown version must not match every row.
		sent.Digest = rowversion.None.Digest
	}
	if sent.Digest == rowversion.None.Digest {
		rr.publisher.reportResend(id)
	}
	rr.noteFound(was.index, id, sent)
}
