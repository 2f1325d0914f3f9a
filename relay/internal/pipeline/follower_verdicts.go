package pipeline

import (
	"bytes"

	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/decoding"
	"outbox-relay/relay/internal/telemetry"
)

// reportNotSent counts a skipped row in the metrics. If an earlier session may have sent that row, publishing pauses until that
// session's messages can no longer arrive. The first such row is logged, to explain the pause.
func (f *follower) reportNotSent(was origin, id string, reason telemetry.NotSent) {
	f.report.Metrics.NotSent[reason].Inc()
	if !f.hasNamedPause && f.changes.mayBeInTransit(was) {
		f.hasNamedPause = true
		f.report.Log.Info("skipping a row that an earlier session may have sent: publishing can pause for up to 30s", "id", id, "reason", string(reason))
	}
}

// judgeInsert returns the reason for skipping an insert, or an empty string if it is to be sent.
func (f *follower) judgeInsert(r reading, recorded uint64) (telemetry.NotSent, error) {
	e := &r.insert.event
	if e.Emitted || r.isSendable {
		return "", nil
	}
	row := r.row()
	last, wasSent := f.sent.find(r.insert.id)
	// After the stream has lost messages, their events must be sent again, even though the relay has already marked their rows
	// as published or deleted them.
	isRepeat := e.Position.Compare(f.recordedBefore) <= 0
	switch {
	case r.page.Unreadable:
		return telemetry.Unreadable, nil
	case wasSent && last.read != nil && last.read.Visible(e.XID):
		// This row was already read and sent, for an earlier insert with the same id.
		return telemetry.Done, nil
	case row == nil:
		// The row was deleted, so send the inserted values. The event was due, so the deletion may be a cleanup rather than a cancellation.
		return "", nil
	case wasSent && last.index >= recorded && last.digest == row.Event.RowVersion.Digest:
		return telemetry.Done, nil
	case isRepeat && (string(row.Event.Status) == "published" || r.page.HasOutcome(row)):
		return "", nil
	case string(row.Event.Status) == "failed":
		// The failure may belong to an earlier row with the same id.
		if failed, err := f.publisher.rows.HasFailed(f.publisher.ctx, e); err != nil || failed {
			return telemetry.Cancelled, err
		}
		return telemetry.Reused, nil
	}
	reason := judgeRow(row, r.page, e.DueAt)
	if reason == "" && wasSent && r.page.Now.Sub(last.readAt) < f.duplicateWindow {
		return telemetry.Reused, nil
	}
	return reason, nil
}

// judgeRow returns the reason for not sending a row now, or an empty string if it is to be sent. knownDue is a due time that is
// known to have passed, so a row with that time needs no check.
func judgeRow(row *outbox.Row, page *rowread.Page, knownDue []byte) telemetry.NotSent {
	switch {
	case page.Unreadable:
		return telemetry.Unreadable
	case row == nil:
		return telemetry.Gone
	case string(row.Event.Status) == "published", page.HasOutcome(row):
		return telemetry.Done
	case !row.Pending():
		return telemetry.Cancelled
	case !bytes.Equal(row.Event.DueAt, knownDue) && !decoding.IsDue(&row.Event, page.Now):
		return telemetry.Scheduled
	}
	return ""
}

// endsTransaction reports whether the given insert is the last one of its transaction that will be published. It checks only
// the following inserts that are in the slice "later".
func (f *follower) endsTransaction(sent *insert, later []reading, recorded uint64) (bool, error) {
	isLast := sent.event.Last
	for i := 0; !isLast && i < len(later); i++ {
		next := later[i]
		if isSameRow := next.insert.id == sent.id && next.row() != nil && !sent.event.Emitted; !isSameRow {
			if reason, err := f.judgeInsert(next, recorded); reason == "" || err != nil {
				// Remember the result for the very next insert. Sending the current row can't change it.
				later[i].isSendable = i == 0 && err == nil
				return false, err
			}
		}
		isLast = next.insert.event.Last
	}
	return isLast, nil
}
