package pipeline

import (
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/internal/relay/telemetry"
)

// rowReader publishes inserted rows when OUTBOX_FOLLOW=rows is set. In that mode, the slot supplies only the rows' ids and
// order, and their content is read from the table.
//
// To read many rows with one query, the queue collects inserts until it is full or the slot is idle. The rowReader runs in the
// goroutine that reads the slot.
type rowReader struct {
	publisher *publisher
	rows      Rows
	report    telemetry.Reporter
	sent      *sentRows
	changes   changes

	// duplicateWindow is the stream's JetStream duplicate window. It is 0 if messages aren't deduplicated by row id.
	duplicateWindow time.Duration
	// recordedBefore is set if the relay has rewound its checkpoint to resend messages that the stream lost. It is the
	// checkpoint's position before the rewind.
	recordedBefore event.Position

	hasher rowversion.Hasher

	// resentInserts has the ids of lost messages that were sent again as inserted, because their rows are gone. They are not logged yet.
	resentInserts []string

	// hasNamedPause ensures that noteNotSent writes its log line only once per session.
	hasNamedPause bool
}

func (in *insert) origin() origin {
	return origin{position: in.event.Position, index: in.index, version: in.event.RowVersion, xid: in.event.XID}
}

// noteFound remembers which version of a row an earlier session stored in the stream. The row will be marked as published only
// if it still has that version.
func (rr *rowReader) noteFound(index uint64, id string, version rowversion.Version) {
	_, recorded := rr.publisher.tracker.Progress()
	rr.publisher.tracker.SetVersion(index, version)
	rr.sent.add(id, sentRow{index: index, digest: version.Digest}, recorded)
}

// publishRows reads the rows of the first inserts with one query, and sends, skips or parks each in order. It returns how many
// inserts it has finished, also after an error.
func (rr *rowReader) publishRows(inserts []insert) (finished int, _ error) {
	defer rr.reportResentInserts()
	_, recorded := rr.publisher.tracker.Progress()
	readings, err := rr.readRows(inserts)
	if err != nil {
		return 0, err
	}
	for _, r := range readings {
		if row := r.row(); row != nil && r.insert.foundAt == 0 {
			rr.changes.add(r.insert.origin(), row)
		}
	}
	if err := rr.changes.write(rr.publisher.ctx, recorded); err != nil {
		return 0, err
	}
	for i, r := range readings {
		if err := rr.judgeHolds(readings[i:]); err != nil {
			return i, err
		}
		if err := rr.publishInsert(r, readings[i+1:], recorded); err != nil {
			return i, err
		}
	}
	return len(readings), nil
}

// publishInsert sends the current content of an inserted row. If the row has been deleted, it sends the values from WAL
// instead. It skips a row that must not be sent, such as a cancelled one.
//
// The argument "later" holds the inserts that follow this one. The argument "recorded" is the number of this session's events
// that the checkpoint covered before the row was read.
func (rr *rowReader) publishInsert(r reading, later []reading, recorded uint64) error {
	p := rr.publisher
	e := &r.insert.event
	row := r.row()
	was := r.insert.origin()
	if r.insert.foundAt != 0 {
		rr.noteGoneMessage(was, r.insert.id, r.page)
		p.markFound(r.insert.index, r.insert.foundAt, e.AggregateType)
		return nil
	}
	reason, err := rr.judgeInsert(r, recorded)
	switch {
	case err != nil:
		return err
	case reason != "":
		rr.noteNotSent(was, r.insert.id, row, reason)
		if reason == telemetry.Unreadable {
			p.journal.NoteUnread(r.insert.id)
			p.notePostponed(was.index, e)
		}
		return p.skipEvent(r.insert.index, e.Position.Commit)
	}
	if e.Last, err = rr.endsTransaction(r.insert, later, recorded); err != nil {
		return err
	}
	if row == nil {
		rr.noteDeletedRow(r.insert)
		return rr.sendWithoutRow(r.insert)
	}
	committed := &row.Event
	committed.Position = e.Position
	committed.XID = e.XID
	committed.Commit = e.Commit
	committed.Last = e.Last
	rr.noteSending(was, row, r.page, recorded)
	if isParked, err := p.holds.parkIfFollower(was.index, committed); isParked || err != nil {
		return err
	}
	return p.sendRow(was.index, row)
}

// judgeHolds finds the followers among the rows, if the first row's aggregate may have a parked event.
func (rr *rowReader) judgeHolds(readings []reading) error {
	p := rr.publisher
	if first := readings[0]; !first.isPending() || !p.holds.needsVerdict(first.insert.index, &first.row().Event) {
		return nil
	}
	var events []trackedEvent
	for _, r := range readings {
		if !r.isPending() {
			continue
		}
		e := r.row().Event
		e.Position = r.insert.event.Position
		// An earlier session may have sent the row while it had another aggregate.
		if aggregateOf(&e) != aggregateOf(&r.insert.event) && p.holds.mayBeHeld(&e) {
			if err := p.sender.PassedOver(p.ctx, r.insert.index, e.Position.Commit); err != nil {
				return err
			}
		}
		events = append(events, trackedEvent{r.insert.index, &e})
	}
	return p.holds.judge(events)
}

// noteGoneMessage handles a row that an earlier session has sent, but whose message is no longer in the stream. If the row is
// provably unchanged since it was sent, it will be marked as published. Otherwise it stays pending, and is sent again later.
func (rr *rowReader) noteGoneMessage(was origin, id string, page *rowread.Page) {
	if page.Unreadable {
		rr.noteUnreadableRow(was, id)
		return
	}
	row := page.Rows[id]
	if row != nil && rr.changes.isAsSent(was, row) {
		rr.noteFound(was.index, id, rowversion.Version{Digest: row.Event.RowVersion.Digest})
		return
	}
	rr.publisher.tracker.SetVersion(was.index, rowversion.DontMark)
	if row != nil && row.Pending() {
		rr.publisher.reportResend(id)
	}
}

// noteSending remembers which version of a row is about to be sent or parked. The caller must first save that version for crash
// recovery, with changes.add and changes.write.
func (rr *rowReader) noteSending(was origin, row *mapping.Row, page *rowread.Page, recorded uint64) {
	p := rr.publisher
	e := &row.Event
	index := was.index
	p.setVersionOf(index, row)
	rr.sent.add(string(e.ID), sentRow{index: index, digest: e.RowVersion.Digest, readAt: page.Now, read: page.Snapshot}, recorded)
	if rr.changes.isDoubtful(was, row) {
		p.doubts.Store(index, true)
	}
}

// sendWithoutRow sends an event with its values from WAL. No row will be marked as published for this event, even if one with
// the same id is inserted later.
func (rr *rowReader) sendWithoutRow(in *insert) error {
	e := &in.event
	if e.RowVersion == (rowversion.Version{}) {
		for _, value := range [][]byte{e.AggregateType, e.AggregateID, e.EventType, e.Payload, e.Headers, e.CreatedAt} {
			rr.hasher.Add(value)
		}
		e.RowVersion.Digest = rr.hasher.Sum()
	}
	rr.publisher.tracker.SetVersion(in.index, rowversion.DontMark)
	e.Emitted = true
	return rr.publisher.sendInsert(in.index, e, in.missing, in.defect)
}
