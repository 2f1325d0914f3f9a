package pipeline

import (
	"bytes"
	"slices"

	"outbox-relay/internal/event"

	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/decoding"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/internal/relay/telemetry"
)

// noteNotSent counts a skipped row in the metrics, and notes whether it is sent later.
//
// If an earlier session may have sent the row, publishing can pause while the relay waits for that message to arrive.
// noteNotSent explains this pause in the log, once per session.
func (rr *rowReader) noteNotSent(was origin, id string, row *mapping.Row, reason telemetry.NotSent) {
	if reason == telemetry.Scheduled || reason == telemetry.Reused {
		rr.publisher.notePostponed(was.index, &row.Event)
	}
	rr.report.Metrics.NotSent[reason].Inc()
	if !rr.hasNamedPause && rr.changes.mayBeInTransit(was) {
		rr.hasNamedPause = true
		rr.report.Log.Info("skipping a row that an earlier session may have sent: publishing can pause for up to 30s", "id", id, "reason", string(reason))
	}
}

// noteDeletedRow reports that an insert is sent with its values from WAL. If it replaces a message that the stream has lost, that
// message had the row's committed content, which nobody has any more.
func (rr *rowReader) noteDeletedRow(in *insert) {
	switch {
	case in.event.Emitted:
	case rr.isRepeat(&in.event):
		rr.resentInserts = append(rr.resentInserts, in.id)
	default:
		rr.report.Board.Raise(problem.RowsGone, "", "id", in.id)
	}
}

// reportResentInserts logs the ids that noteDeletedRow has collected.
func (rr *rowReader) reportResentInserts() {
	for ids := range slices.Chunk(rr.resentInserts, 100) {
		rr.report.Log.Warn("lost messages of deleted rows are sent again as they were inserted: these events may differ from the lost ones", "ids", ids,
			"remedy", "if the application updates rows after their insert, check these events, and write them again if necessary")
	}
	rr.resentInserts = nil
}

// isRepeat reports whether the relay is resending the event because the stream has lost messages. The event must then be sent
// even if its row is marked as published.
func (rr *rowReader) isRepeat(e *event.Event) bool {
	return e.Position.Compare(rr.recordedBefore) <= 0
}

// judgeInsert returns the reason for skipping an insert, or an empty string if it is to be sent.
func (rr *rowReader) judgeInsert(r reading, recorded uint64) (telemetry.NotSent, error) {
	e := &r.insert.event
	if e.Emitted || r.isSendable {
		return "", nil
	}
	row := r.row()
	last, wasSent := rr.sent.find(r.insert.id)
	switch {
	case r.page.Unreadable:
		return telemetry.Unreadable, nil
	case wasSent && last.read != nil && last.read.Visible(e.XID):
		// This is a second insert with the same id. The relay read the row for the first insert only after both had committed,
		// so this content was already sent.
		return telemetry.Done, nil
	case row == nil:
		// The row was deleted, so send the values from the insert. Skipping it could lose an event: a cleanup job may have
		// deleted the row before the relay got to it.
		return "", nil
	case wasSent && last.index >= recorded && last.digest == row.Event.RowVersion.Digest:
		return telemetry.Done, nil
	case rr.isRepeat(e) && (string(row.Event.Status) == "published" || r.page.HasOutcome(row)):
		return "", nil
	case string(row.Event.Status) == "failed":
		// A failed row is always skipped. The query only determines which reason to report: either this event has failed, or an
		// earlier event with the same id has.
		if failed, err := rr.publisher.rows.HasFailed(rr.publisher.ctx, e); err != nil || failed {
			return telemetry.Cancelled, err
		}
		return telemetry.Reused, nil
	}
	reason := judgeRow(pendingRows, row, r.page, e.DueAt)
	if reason == "" && wasSent && r.page.Now.Sub(last.readAt) < rr.duplicateWindow {
		return telemetry.Reused, nil
	}
	return reason, nil
}

// judgeRow returns the reason for not sending a row now, or an empty string if it is to be sent.
//
// knownDue is an optional due time that the caller has already checked. If the row still has that due time, it counts as due.
func judgeRow(sends statuses, row *mapping.Row, page *rowread.Page, knownDue []byte) telemetry.NotSent {
	switch {
	case row == nil && page != nil && page.Unreadable:
		return telemetry.Unreadable
	case row == nil:
		return telemetry.Gone
	case sends == allRows:
		return ""
	case string(row.Event.Status) == "published", page.HasOutcome(row):
		return telemetry.Done
	case !row.Pending() && (sends != pendingRowsAndFollowers || string(row.Event.Status) != "failed"):
		return telemetry.Cancelled
	case !bytes.Equal(row.Event.DueAt, knownDue) && !decoding.IsDue(&row.Event, page.Now):
		return telemetry.Scheduled
	}
	return ""
}

// endsTransaction reports whether the given insert is the last one that its transaction will publish. Inserts that will be
// skipped don't count. If the slice "later" ends before the transaction does, the result is false.
func (rr *rowReader) endsTransaction(sent *insert, later []reading, recorded uint64) (bool, error) {
	isLast := sent.event.Last
	for i := 0; !isLast && i < len(later); i++ {
		next := later[i]
		if isSameRow := next.insert.id == sent.id && next.row() != nil && !sent.event.Emitted; !isSameRow {
			if reason, err := rr.judgeInsert(next, recorded); reason == "" || err != nil {
				// The transaction has another insert to send. Cache that result only if the insert is next in line. Otherwise
				// the result could change before it is used.
				later[i].isSendable = i == 0 && err == nil
				return false, err
			}
		}
		isLast = next.insert.event.Last
	}
	return isLast, nil
}
