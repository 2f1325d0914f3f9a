package pipeline

import (
	"bytes"

	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/decoding"
	"outbox-relay/relay/internal/telemetry"
)

// reportNotSent counts a row that is left out. It names the first one that an earlier session may have sent, since the chain
// then waits for that session's messages.
func (f *follower) reportNotSent(was origin, id string, reason telemetry.NotSent) {
	f.report.Metrics.NotSent[reason].Inc()
	if !f.hasNamedPause && f.changes.mayBeInTransit(was) {
		f.hasNamedPause = true
		f.report.Log.Info("skipping a row that an earlier session may have sent: publishing can pause for up to 30s", "id", id, "reason", string(reason))
	}
}

// judgeInsert returns why nothing is sent for an insert; empty: its row is sent, or the insert if the row is nil.
func (f *follower) judgeInsert(r reading, recorded uint64) (telemetry.NotSent, error) {
	e := &r.insert.event
	if e.Emitted || r.isSendable {
		return "", nil
	}
	row := r.row()
	last, wasSent := f.sent.find(r.insert.id)
	// A stream that has forgotten messages needs them again, although the relay has marked or deleted their rows.
	isRepeat := e.Position.Compare(f.recordedBefore) <= 0
	switch {
	case r.page.Unreadable:
		return telemetry.Unreadable, nil
	case wasSent && last.read != nil && last.read.Visible(e.XID): // it was read for an earlier insert with this id
		return telemetry.Done, nil
	case row == nil: // it was due at its insert, so its deletion may be a cleanup
		return "", nil
	case wasSent && last.index >= recorded && last.digest == row.Event.RowVersion.Digest:
		return telemetry.Done, nil
	case isRepeat && (string(row.Event.Status) == "published" || r.page.HasOutcome(row)):
		return "", nil
	case string(row.Event.Status) == "failed": // the failure can be that of an earlier row with this id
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

// judgeRow returns why a row is no event at present; empty: it is one. knownDue is a due time that has come, and needs no parsing.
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

// endsTransaction reports whether no event of the insert's transaction follows it, as far as the readings show.
func (f *follower) endsTransaction(sent *insert, later []reading, recorded uint64) (bool, error) {
	isLast := sent.event.Last
	for i := 0; !isLast && i < len(later); i++ {
		next := later[i]
		if isSameRow := next.insert.id == sent.id && next.row() != nil && !sent.event.Emitted; !isSameRow {
			if reason, err := f.judgeInsert(next, recorded); reason == "" || err != nil {
				later[i].isSendable = i == 0 && err == nil // only this send comes in between, and it changes no other row's verdict
				return false, err
			}
		}
		isLast = next.insert.event.Last
	}
	return isLast, nil
}
