package pipeline

import (
	"errors"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/rowversion"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/errclass"
)

// This file has the parts of tableRows for a relay that follows rows.

// readStates reads the states of rows of one table. A table that can't be read at present has no rows.
func (t *tableRows) readStates(ids []string) (map[string]outbox.RowState, error) {
	states, err := t.rows.States(t.publisher.ctx, ids, false)
	if errors.Is(err, errclass.ErrPostponed) {
		return nil, nil
	}
	return states, err
}

// selectPending returns the batch with only the rows that are pending, and with their versions.
func (t *tableRows) selectPending(b record.TableBatch) (record.TableBatch, error) {
	ids := b.IDs
	states, err := t.readStates(ids)
	b.IDs = nil
	for _, id := range ids {
		if state := states[id]; state.Status == "pending" {
			b.IDs = append(b.IDs, id)
			b.Versions = append(b.Versions, state.Version)
		}
	}
	return b, err
}

// addVersions gives a batch the present versions of its rows. After a crash they show whether a row has changed since
// it was sent, if its message is gone.
func (t *tableRows) addVersions(b *record.TableBatch) error {
	if t.follower == nil {
		return nil
	}
	states, err := t.readStates(b.IDs)
	for _, id := range b.IDs {
		b.Versions = append(b.Versions, states[id].Version)
	}
	return err
}

// publishFollowedPage publishes the next page of a batch, from a place on, and returns how many places that was.
func (t *tableRows) publishFollowedPage(b record.TableBatch, place int) (int, error) {
	p := t.publisher
	_, recorded := p.tracker.Progress()
	wanted := rowread.Wanted{IDs: b.IDs[place:min(place+pageInserts, len(b.IDs))]}
	page, err := t.follower.rows.Read(p.ctx, wanted, 0, p.sender.LargestEvent(), pageRowBytes)
	for i := 0; err == nil && i < page.Answered; i++ {
		err = t.publishFollowedRow(b, place+i, page, recorded)
	}
	if err != nil {
		return 0, err
	}
	return page.Answered, nil
}

// publishFollowedRow is publishRow for a row that is sent only if it is pending and due.
func (t *tableRows) publishFollowedRow(b record.TableBatch, place int, page *rowread.Page, recorded uint64) error {
	p := t.publisher
	f := t.follower
	id := b.IDs[place]
	row := page.Rows[id]
	position := t.messagePosition(b, place)
	index, m, isStored, err := t.trackRow(b, place)
	announced := origin{position: position, index: index}
	if place < len(b.Versions) {
		announced.version = rowversion.Parse(b.Versions[place])
	}
	switch {
	case err != nil:
		return err
	case isStored && m.hasVersion():
		f.noteFound(index, id, m.version)
	case isStored:
		f.noteGoneMessage(announced, id, row)
	}
	if isStored {
		p.markFound(index, m.sequence, aggregateTypeOf(row))
		return nil
	}
	if reason := judgeRow(row, page, nil); reason != "" {
		f.reportNotSent(announced, id, reason)
		return p.skipEvent(index, p.position.Commit)
	}
	e := &row.Event
	switch isReverted, err := t.holdIfReverted(b, e, recorded); {
	case err != nil:
		return err
	case isReverted:
		return p.skipEvent(index, p.position.Commit)
	}
	e.Run = b.Run
	e.Swept = b.Source == record.Sweep
	e.Position = position
	f.changes.add(announced, row)
	if err := f.changes.write(p.ctx, recorded); err != nil {
		return err
	}
	if last, wasSent := f.sent.find(id); wasSent && !last.isRejected && e.Swept {
		t.report.RowSentAgain(id, last.digest != e.RowVersion.Digest)
	}
	return f.sendRow(announced, row, page, recorded)
}

// holdIfReverted reports whether a swept row is pending only because the table has undone its mark.
func (t *tableRows) holdIfReverted(b record.TableBatch, e *event.Event, recorded uint64) (bool, error) {
	f := t.follower
	id := string(e.ID)
	last, wasSent := f.sent.find(id)
	if b.Source != record.Sweep || !wasSent || last.digest != e.RowVersion.Digest {
		return false, nil
	}
	f.sent.add(id, last, recorded) // it is remembered for as long as that lasts
	return f.rows.HoldIfReverted(t.publisher.ctx, id, e.RowVersion)
}
