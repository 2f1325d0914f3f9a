package pipeline

import (
	"bytes"

	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/decoding"
	"outbox-relay/relay/internal/telemetry"
)

// reportNotSent counts a skipped row in the metrics. Once per session, it also logs that a skip can pause publishing. Such a
// pause occurs if an earlier session may have sent the row: the relay must wait to see whether that message still arrives.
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
	// isRepeat is true if the relay has handled this event before, but has gone back because the stream lost messages. The
	// event must then be sent even if its row is marked as published.
	isRepeat := e.Position.Compare(f.recordedBefore) <= 0
	switch {
	case r.page.Unreadable:
		return telemetry.Unreadable, nil
	case wasSent && last.read != nil && last.read.Visible(e.XID):
		// This id was inserted twice. When the relay read the row for the first insert, the second had already committed. So
		// the message that it sent then covers both.
		return telemetry.Done, nil
	case row == nil:
		// The row was deleted, so send the values from the insert. Skipping it could lose an event: a cleanup job may have
		// deleted the row before the relay got to it.
		return "", nil
	case wasSent && last.index >= recorded && last.digest == row.Event.RowVersion.Digest:
		return telemetry.Done, nil
	case isRepeat && (string(row.Event.Status) == "published" || r.page.HasOutcome(row)):
		return "", nil
	case string(row.Event.Status) == "failed":
		// Skip the insert in either case, but find the right reason. Either this very event has failed, or the status stems
		// from an earlier row with the same id.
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

// judgeRow returns the reason for not sending a row now, or an empty string if it is to be sent. If the caller has already
// found the row to be due, it passes that due time as knownDue. The time is then checked again only if it has changed.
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

// endsTransaction reports whether an insert is the last of its transaction to be published, which includes the case that all
// following ones are skipped. It looks ahead only through the given readings, and returns false if the transaction continues
// beyond them.
func (f *follower) endsTransaction(sent *insert, later []reading, recorded uint64) (bool, error) {
	isLast := sent.event.Last
	for i := 0; !isLast && i < len(later); i++ {
		next := later[i]
		if isSameRow := next.insert.id == sent.id && next.row() != nil && !sent.event.Emitted; !isSameRow {
			if reason, err := f.judgeInsert(next, recorded); reason == "" || err != nil {
				// Cache the decision to send, but only for the very next insert. For one further ahead, the decision could
				// still change before its turn.
				later[i].isSendable = i == 0 && err == nil
				return false, err
			}
		}
		isLast = next.insert.event.Last
	}
	return isLast, nil
}
