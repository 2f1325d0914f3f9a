package pipeline

// If one of several tables is locked, the relay normally skips its rows. They stay pending, and the periodic search for pending
// rows publishes them later. This file has the two cases in which that would lose or repeat an event.

import (
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/rowversion"
	"outbox-relay/internal/store/rowread"
)

// readPage reads the wanted rows of one table, starting with that of the given insert.
//
// If the insert is being resent because the stream has lost its message, readPage waits until the table can be read. The row is
// already marked as published, so no search for pending rows would find it later.
func (f *follower) readPage(first *insert, wanted rowread.Wanted, xid uint32, bytes int) (*rowread.Page, error) {
	p := f.publisher
	if !f.isRepeat(&first.event) {
		return f.rows.Read(p.ctx, wanted, xid, p.sender.LargestEvent(), bytes)
	}
	defer f.report.Board.Clear(problem.RequestAwaitsLock, "")
	for {
		page, err := f.rows.Read(p.ctx, wanted, xid, p.sender.LargestEvent(), bytes)
		if err != nil || !page.Unreadable {
			return page, err
		}
		f.report.Board.Raise(problem.RequestAwaitsLock, "", "id", first.id)
		if err := wait.For(p.ctx, time.Second); err != nil {
			return nil, err
		}
	}
}

// noteUnreadableRow handles an event that an earlier session has stored, if its message has left the stream and its row can't be
// read now. Leaving the row pending would repeat the event. So the relay notes which version of the row was sent, and marks the
// row as published later if it still has that version.
func (f *follower) noteUnreadableRow(was origin, id string) {
	sent := f.changes.sentVersion(was)
	if sent.Digest == (rowversion.Digest{}) {
		// An unknown version must not match every row.
		sent.Digest = rowversion.None.Digest
	}
	if sent.Digest == rowversion.None.Digest {
		f.publisher.reportResend(id)
	}
	_, recorded := f.publisher.tracker.Progress()
	f.publisher.tracker.SetVersion(was.index, sent)
	f.sent.add(id, sentRow{index: was.index, digest: sent.Digest}, recorded)
}
