package pipeline

import (
	"errors"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/internal/relay/telemetry"
)

// This file has the methods of tableRows that are used only with OUTBOX_FOLLOW=rows.

// readStates reads the states of rows of one table. If the table can't be read at present, the result is empty.
func (t *tableRows) readStates(ids []string) (map[string]outbox.RowState, error) {
	states, err := t.rows.States(t.publisher.ctx, ids, rowread.LeaveToBackfill)
	if errors.Is(err, errclass.ErrPostponed) {
		return nil, nil
	}
	return states, err
}

// addPending adds the rows that are still pending to the batch, with their versions.
func (t *tableRows) addPending(b *batch, ids []string) error {
	states, err := t.readStates(ids)
	for _, id := range ids {
		if state := states[id]; state.Status == "pending" {
			b.rows.IDs = append(b.rows.IDs, id)
			b.rows.Versions = append(b.rows.Versions, state.Version)
		}
	}
	return err
}

// addVersions reads the current versions of the batch's rows into b.rows.Versions. After a crash, the versions show whether a row
// has changed since it was sent, even if its message has left the stream.
func (t *tableRows) addVersions(b *batch) error {
	if t.rowReader == nil {
		return nil
	}
	states, err := t.readStates(b.rows.IDs)
	for _, id := range b.rows.IDs {
		b.rows.Versions = append(b.rows.Versions, states[id].Version)
	}
	return err
}

// publishFollowedRow publishes the row b.rows.IDs[place] if it is still pending and due, and the stream doesn't have it yet.
func (t *tableRows) publishFollowedRow(b *batch, place int, page *rowread.Page, recorded uint64) error {
	p := t.publisher
	f := t.rowReader
	id := b.rows.IDs[place]
	row := page.Rows[id]
	position := t.messagePosition(b, place)
	index, m, isStored, err := t.trackRow(b, place)
	announced := origin{position: position, index: index}
	if place < len(b.rows.Versions) {
		announced.version = rowversion.Parse(b.rows.Versions[place])
	}
	switch {
	case err != nil:
		return err
	case isStored && m.hasVersion():
		f.noteFound(index, id, m.version)
	case isStored:
		f.noteGoneMessage(announced, id, page)
	}
	if isStored {
		t.markFound(index, m.sequence, row)
		return nil
	}
	if reason := judgeRow(row, page, nil); reason != "" {
		f.reportNotSent(announced, id, reason)
		switch reason {
		case telemetry.Scheduled:
			p.notePostponed(index, &row.Event)
		case telemetry.Unreadable:
			// The row stays pending, and its aggregate is unknown.
			p.barrier.raiseTo(index)
		}
		return p.skipEvent(index, p.position.Commit)
	}
	e := &row.Event
	switch isReverted, err := t.excludeIfReverted(b, e, recorded); {
	case err != nil:
		return err
	case isReverted:
		return p.skipEvent(index, p.position.Commit)
	}
	e.Run = b.rows.Run
	e.Swept = b.kind == sweepKind
	e.Position = position
	f.changes.add(announced, row)
	if err := f.changes.write(p.ctx, recorded); err != nil {
		return err
	}
	if last, wasSent := f.sent.find(id); wasSent && !last.isRejected && e.Swept {
		t.report.RowSentAgain(id, last.digest != e.RowVersion.Digest)
	}
	f.noteSending(announced, row, page, recorded)
	return t.sendUnlessHeld(index, row)
}

// excludeIfReverted reports whether a row that the sweeper found was already sent, and is pending only because a trigger has
// reverted the relay's update. Such a row is excluded from later sweeps.
func (t *tableRows) excludeIfReverted(b *batch, e *event.Event, recorded uint64) (bool, error) {
	f := t.rowReader
	id := string(e.ID)
	last, wasSent := f.sent.find(id)
	if b.kind != sweepKind || !wasSent || last.digest != e.RowVersion.Digest {
		return false, nil
	}
	// Refresh the row's entry in the cache of sent rows. If it were evicted, a later search would find the row pending and send it again.
	f.sent.add(id, last, recorded)
	return f.rows.ExcludeIfReverted(t.publisher.ctx, id, e.RowVersion)
}
