package pipeline

import (
	"errors"

	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/internal/relay/telemetry"
)

// An outcome counts only for the version of the row that was sent. This file keeps track of these versions for the rows of a
// batch. Most of it applies only with OUTBOX_FOLLOW=rows.

// readStates reads the states of rows of one table. If the table is left to a later backfill, the result is empty.
func (t *tableRows) readStates(ids []string) (map[string]outbox.RowState, error) {
	states, err := t.publisher.rows.States(t.publisher.ctx, ids, rowread.LeaveToBackfill)
	if errors.Is(err, errclass.ErrPostponed) {
		return nil, nil
	}
	return states, err
}

// addRow appends a row to the batch. After a crash, its version shows whether it has changed since it was sent, even if its message
// has left the stream.
func (b *batch) addRow(id string, state outbox.RowState) {
	b.rows.IDs = append(b.rows.IDs, id)
	b.rows.Versions = append(b.rows.Versions, state.Version)
}

// addRows appends rows to the batch, whatever their status. It reads their versions only with OUTBOX_FOLLOW=rows.
func (t *tableRows) addRows(b *batch, ids []string) error {
	if t.rowReader == nil {
		b.rows.IDs = ids
		return nil
	}
	states, err := t.readStates(ids)
	for _, id := range ids {
		b.addRow(id, states[id])
	}
	return err
}

// setVersionOf makes an event's outcome count for the row as it was read.
//
// With OUTBOX_FOLLOW=rows, a published row isn't marked again. The application might set it to pending meanwhile, to have it
// sent once more, and our update would overwrite that request.
func (p *publisher) setVersionOf(index uint64, row *mapping.Row) {
	version := row.Event.RowVersion
	if p.followsRows && string(row.Event.Status) == "published" {
		version = rowversion.DontMark
	}
	p.tracker.SetVersion(index, version)
}

// setFoundVersion records the version of a row that an earlier session has stored.
func (t *tableRows) setFoundVersion(kind *rowKind, r batchRow, m foundMessage) {
	p := t.publisher
	index := r.origin.index
	switch {
	case t.rowReader == nil && r.row != nil:
		p.setVersionOf(index, r.row)
		p.tracker.SetChecksum(index, r.row.Event.Checksum())
	case t.rowReader == nil:
	case kind.sends == allRows:
		// A replay marks a failed row as published, if that hasn't changed since. It leaves any other row as it is.
		version := rowversion.DontMark
		if r.row != nil && string(r.row.Event.Status) == "failed" && m.hasVersion() {
			version = m.version
		}
		p.tracker.SetVersion(index, version)
	case m.hasVersion():
		t.rowReader.noteFound(index, r.id, m.version)
	default:
		t.rowReader.noteGoneMessage(r.origin, r.id, r.page)
	}
}

// judgeBatchRow completes tableRows.judge. reason is the result of judgeRow.
func (rr *rowReader) judgeBatchRow(kind *rowKind, r batchRow, reason telemetry.NotSent, recorded uint64) (mustSend bool, _ error) {
	p := rr.publisher
	if reason != "" {
		rr.noteNotSent(r.origin, r.id, r.row, reason)
		// The row stays pending, and its aggregate is unknown.
		if reason == telemetry.Unreadable {
			p.barrier.raiseTo(r.origin.index)
		}
		return false, nil
	}
	if kind == sweepKind {
		if isReverted, err := rr.checkSweptAgain(r, recorded); isReverted || err != nil {
			return false, err
		}
	}
	rr.changes.add(r.origin, r.row)
	if err := rr.changes.write(p.ctx, recorded); err != nil {
		return false, err
	}
	rr.noteSending(r.origin, r.row, r.page, recorded)
	return true, nil
}

// checkSweptAgain looks at a row that the sweeper has found, if this session has sent it before. If it is pending only because a
// trigger has reverted the relay's update, it is excluded from later sweeps. Otherwise the repeat is reported.
func (rr *rowReader) checkSweptAgain(r batchRow, recorded uint64) (isReverted bool, _ error) {
	last, wasSent := rr.sent.find(r.id)
	if !wasSent {
		return false, nil
	}
	version := r.row.Event.RowVersion
	if last.digest == version.Digest {
		// Refresh the row's entry in the cache of sent rows. If it were evicted, a later search would find the row pending and send it again.
		rr.sent.add(r.id, last, recorded)
		if isReverted, err := rr.rows.ExcludeIfReverted(rr.publisher.ctx, r.id, version); isReverted || err != nil {
			return isReverted, err
		}
	}
	if !last.isRejected {
		rr.report.RowSentAgain(r.id, last.digest != version.Digest)
	}
	return false, nil
}
