package pipeline

import (
	"errors"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
)

// publishRequest publishes the rows of a retry or replay request, and waits until the results are recorded in Postgres. The
// argument "end" becomes the position of the last row.
//
// A retry skips rows whose status or number of attempts has changed since the request. This avoids duplicates, because a newer
// request may include the same rows.
func (t *tableRows) publishRequest(end event.Position, xid uint32, r event.Request) error {
	p := t.publisher
	if err := p.drain(); err != nil {
		return err
	}
	if err := p.gate.Await(p.ctx, xid, end.Commit); err != nil {
		return err
	}
	b := newBatch(retryKind, "")
	ifLocked := rowread.LeaveToBackfill
	if r.Run != "" {
		b = newBatch(replayKind, r.Run)
		ifLocked = rowread.WaitForLock
	}
	b.rows.End = end
	states, err := p.rows.States(p.ctx, r.IDs, ifLocked)
	if errors.Is(err, errclass.ErrPostponed) {
		return p.skipRequest(end, xid)
	}
	// The rows can't be read: either an id is invalid in the database's encoding, or one of several outbox tables is
	// unreadable. Skip the request, so that it doesn't block all later events.
	if postgres.IsInvalidValue(err) || p.rows.FailsAlone(err) {
		t.skipUnreadableRequest(err, end)
		return p.skipRequest(end, xid)
	}
	if err != nil {
		return err
	}
	for i, id := range r.IDs {
		if state, ok := states[id]; ok && (b.kind.sends == allRows || state.Status == "pending" && state.Attempts == r.Attempts[i]) {
			b.addRow(id, state)
		}
	}
	t.reportRequest(b, len(r.IDs)-len(b.rows.IDs))
	if len(b.rows.IDs) == 0 {
		return p.skipRequest(end, xid)
	}
	return t.publishRequested(b)
}

// publishRequested publishes the rows of a retry, release or replay, and waits until the results are recorded in Postgres.
func (t *tableRows) publishRequested(b *batch) error {
	p := t.publisher
	// Read the size limits again: an event that was too large may fit now.
	if err := p.sender.Refresh(p.ctx); err != nil {
		return err
	}
	// Rerun the health checks afterwards. If the retry succeeds, their warning about parked events may be out of date.
	defer t.report.Board.AskForSurvey()
	return t.beginBatch(b)
}

// reportRequest logs how many rows of a request are published, and how many are left out.
func (t *tableRows) reportRequest(b *batch, leftOut int) {
	if len(b.rows.IDs) > 0 {
		t.report.Log.Info("publishing requested rows", "source", string(b.kind.name), "events", len(b.rows.IDs), "position", b.rows.End.String(), "run", b.rows.Run)
	}
	if leftOut > 0 {
		t.report.Metrics.Unmatched.Add(float64(leftOut))
		t.report.Log.Warn("skipped requested rows: deleted or changed since",
			"source", string(b.kind.name), "left_out", leftOut, "position", b.rows.End.String(), "run", b.rows.Run)
	}
}

// skipUnreadableRequest records that a request's rows can't be read.
func (t *tableRows) skipUnreadableRequest(cause error, at event.Position) {
	t.ignoreRequest(cause, at)
	t.journal.Skip(skipped.Skip{Reason: skipped.Request, Position: at})
}

// ignoreRequest logs and counts a retry or replay request that is unreadable or wrongly signed. The relay carries on, since
// otherwise anybody could stop it with a bad request.
func (t *tableRows) ignoreRequest(err error, at event.Position) {
	t.report.Metrics.Unmatched.Inc()
	t.report.Log.Warn("ignored a request to publish rows", "error", err, "commit_lsn", at.Commit.String())
}
