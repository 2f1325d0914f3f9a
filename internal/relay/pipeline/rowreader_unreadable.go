package pipeline

// If one of several tables stays locked, the relay normally skips its rows. They stay pending, and the periodic search for pending
// rows publishes them later. This file has the two cases in which that would lose or repeat an event.

import (
	"slices"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/rowread"
)

// readPages returns the pages of the first inserts, as pageReader.read does.
//
// If an insert is being resent because the stream has lost its message, readPages waits until its table can be read. The row is
// already marked as published, so no search for pending rows would find it later.
func (rr *rowReader) readPages(inserts []insert) ([]*rowread.Page, error) {
	p := rr.publisher
	if rr.isRepeat(&inserts[0].event) {
		defer rr.report.Board.Clear(problem.RequestAwaitsLock, "")
	}
	for {
		pages, err := p.pages.read(len(inserts), func(i int) wantedRow { return rr.describeRow(&inserts[i]) }, rowread.LeaveToSweep)
		// Resent inserts come before all others, so only the first unreadable one needs the test.
		first := slices.IndexFunc(pages, func(page *rowread.Page) bool { return page != nil && page.Unreadable })
		if first < 0 || !rr.isRepeat(&inserts[first].event) {
			return pages, err
		}
		rr.report.Board.Raise(problem.RequestAwaitsLock, "", "id", inserts[first].id)
		if err := wait.For(p.ctx, time.Second); err != nil {
			return nil, err
		}
	}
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
	_, recorded := rr.publisher.tracker.Progress()
	rr.publisher.tracker.SetVersion(was.index, sent)
	rr.sent.add(id, sentRow{index: was.index, digest: sent.Digest}, recorded)
}
