package pipeline

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/rowversion"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/telemetry"
)

// follower publishes inserted rows when OUTBOX_FOLLOW=rows is set. In that mode, the slot supplies only the rows' ids and
// order, and their content is read from the table.
//
// To read many rows with one query, the follower buffers inserts in f.page until that buffer is full or the slot is idle. The
// follower runs in the goroutine that reads the slot.
type follower struct {
	publisher *publisher
	rows      CommittedRows
	report    telemetry.Reporter
	sent      *sentRows
	changes   changes

	// duplicateWindow is the stream's JetStream duplicate window. It is 0 if messages aren't deduplicated by row id.
	duplicateWindow time.Duration
	// recordedBefore is set if the relay has rewound its checkpoint to resend messages that the stream lost. It is the
	// checkpoint's position before the rewind.
	recordedBefore event.Position

	page []insert
	// readLimit is the maximum number of inserts whose rows are read at once. It shrinks if the rows of several tables exceed
	// pageRowBytes, since the rest is read in vain.
	readLimit int
	// memory holds the column values of the buffered inserts in f.page. Its length is the part in use.
	memory []byte
	hasher rowversion.Hasher

	// resentInserts has the ids of lost messages that were sent again as inserted, because their rows are gone. They are not logged yet.
	resentInserts []string

	// hasNamedPause ensures that reportNotSent writes its log line only once per session.
	hasNamedPause bool

	// awaitsCommit is true while buffered inserts wait for the slot to deliver the rest of their transaction. Other goroutines read it.
	awaitsCommit atomic.Bool
}

// insert is an event from the slot whose row has not been read yet.
type insert struct {
	// event holds the inserted values, as decoded from WAL.
	event event.Event
	id    string
	// index is the event's running number in this session, which the checkpoint.Tracker assigns.
	index uint64
	// foundAt is the stream sequence at which an earlier session stored this event, or 0 if none did. It is set only for
	// messages that the stream has since removed.
	foundAt uint64
	// missing is the list of columns whose values are not in WAL for this insert.
	missing []string
	defect  string
}

func (in *insert) origin() origin {
	return origin{position: in.event.Position, index: in.index, version: in.event.RowVersion, xid: in.event.XID}
}

// These constants limit the follower's memory. pageInserts and pageBytes limit the number and total size of buffered inserts.
// pageRowBytes limits the total size of the rows that are read from the table at once.
const (
	pageInserts  = 1024
	pageBytes    = 1 << 20
	pageRowBytes = 16 << 20
)

// addInsert buffers an event from the slot in f.page, where it waits until its row is read. The event is also registered with
// the checkpoint.Tracker.
func (f *follower) addInsert(held *heldEvent) error {
	p := f.publisher
	e := &held.event
	size := e.Size()
	if len(f.page) == pageInserts || len(f.memory)+size > pageBytes {
		if err := f.flush(); err != nil {
			return err
		}
	}
	index, err := p.trackEvent(e)
	if err != nil {
		return err
	}
	next := insert{id: string(e.ID), index: index, missing: held.missing, defect: held.defect}
	m, isStored := p.findStored(e.Position, e.ID, e)
	if isStored && (e.Emitted || m.hasVersion()) {
		f.noteFound(index, next.id, m.version)
		p.markFound(index, m.sequence, e.AggregateType)
		return nil
	}
	next.foundAt = m.sequence
	// This event is too large to copy into the buffer. Send it now, before its memory is reused for the next event.
	if size > pageBytes {
		next.event = *e
		f.page = append(f.page, next)
		return f.flush()
	}
	if f.memory == nil {
		f.memory = make([]byte, 0, pageBytes)
	}
	e.CopyTo(&next.event, f.memory[len(f.memory):])
	f.page = append(f.page, next)
	f.memory = f.memory[:len(f.memory)+size]
	return nil
}

// noteFound remembers which version of a row an earlier session stored in the stream. The row will be marked as published only
// if it still has that version.
func (f *follower) noteFound(index uint64, id string, version rowversion.Digest) {
	_, recorded := f.publisher.tracker.Progress()
	f.publisher.tracker.SetVersion(index, rowversion.Version{Digest: version})
	f.sent.add(id, sentRow{index: index, digest: version}, recorded)
}

// holdsFound reports whether an earlier session has already stored one of the buffered events in the stream.
func (f *follower) holdsFound() bool {
	return slices.ContainsFunc(f.page, func(in insert) bool { return in.foundAt != 0 })
}

// flush reads the rows of the buffered inserts, and sends, skips or parks each in order. After an error, the unfinished inserts
// stay in the buffer.
func (f *follower) flush() error { return f.flushAllBut(0) }

// flushBefore publishes the buffered inserts, except those of the transaction that the slot is still delivering. The argument
// is that transaction's commit LSN.
//
// A transaction's last event gets the header Outbox-Last, so these inserts must wait until it is clear which one is last.
func (f *follower) flushBefore(open pglogrepl.LSN) error {
	first := slices.IndexFunc(f.page, func(in insert) bool { return in.event.Position.Commit == open })
	if first < 0 {
		return f.flush()
	}
	return f.flushAllBut(len(f.page) - first)
}

// flushAllBut is like flush, but leaves the given number of inserts at the end of the buffer.
func (f *follower) flushAllBut(kept int) error {
	f.awaitsCommit.Store(false)
	defer f.reportResentInserts()
	all := f.page
	for len(f.page) > kept {
		// Send nothing once the session is stopping, even if the slot still delivers inserts.
		if err := context.Cause(f.publisher.ctx); err != nil {
			return err
		}
		// Send buffered messages now, so that they don't wait for the query.
		f.publisher.sender.Flush()
		_, recorded := f.publisher.tracker.Progress()
		readings, err := f.readRows(f.page[:len(f.page)-kept])
		if err != nil {
			return err
		}
		for _, r := range readings {
			if row := r.row(); row != nil && r.insert.foundAt == 0 {
				f.changes.add(r.insert.origin(), row)
			}
		}
		if err := f.changes.write(f.publisher.ctx, recorded); err != nil {
			return err
		}
		for i, r := range readings {
			if err := f.publishInsert(r, readings[i+1:], recorded); err != nil {
				return err
			}
			f.page = f.page[1:]
		}
	}
	f.page = slices.Delete(all, 0, len(all)-kept)
	if kept == 0 {
		f.memory = f.memory[:0]
	}
	f.awaitsCommit.Store(kept > 0)
	return nil
}

// publishInsert sends the current content of an inserted row. If the row has been deleted, it sends the values from WAL
// instead. It skips a row that must not be sent, such as a cancelled one.
//
// The argument "later" holds the inserts that follow this one. The argument "recorded" is the number of this session's events
// that the checkpoint covered before the row was read.
func (f *follower) publishInsert(r reading, later []reading, recorded uint64) error {
	p := f.publisher
	e := &r.insert.event
	row := r.row()
	was := r.insert.origin()
	if r.insert.foundAt != 0 {
		f.noteGoneMessage(was, r.insert.id, r.page)
		p.markFound(r.insert.index, r.insert.foundAt, e.AggregateType)
		return nil
	}
	reason, err := f.judgeInsert(r, recorded)
	switch {
	case err != nil:
		return err
	case reason != "":
		f.reportNotSent(was, r.insert.id, reason)
		switch reason {
		case telemetry.Scheduled, telemetry.Reused:
			p.notePostponed(was.index, &row.Event)
		case telemetry.Unreadable:
			p.journal.NoteUnread(r.insert.id)
			p.notePostponed(was.index, e)
		}
		return p.skipEvent(r.insert.index, e.Position.Commit)
	}
	if e.Last, err = f.endsTransaction(r.insert, later, recorded); err != nil {
		return err
	}
	if row == nil {
		f.noteDeletedRow(r.insert)
		return f.sendWithoutRow(r.insert)
	}
	committed := &row.Event
	committed.Position = e.Position
	committed.XID = e.XID
	committed.Commit = e.Commit
	committed.Last = e.Last
	return f.sendRow(was, row, r.page, recorded)
}

// noteGoneMessage handles a row that an earlier session has sent, but whose message is no longer in the stream. If the row is
// provably unchanged since it was sent, it will be marked as published. Otherwise it stays pending, and is sent again later.
func (f *follower) noteGoneMessage(was origin, id string, page *rowread.Page) {
	if page.Unreadable {
		f.noteUnreadableRow(was, id)
		return
	}
	row := page.Rows[id]
	if row != nil && f.changes.isAsSent(was, row) {
		f.noteFound(was.index, id, row.Event.RowVersion.Digest)
		return
	}
	f.publisher.tracker.SetVersion(was.index, rowversion.DontMark)
	if row != nil && row.Pending() {
		f.publisher.reportResend(id)
	}
}

// sendRow sends a row that was read from the table. The caller must first save the row's version for crash recovery, with
// changes.add and changes.write.
func (f *follower) sendRow(was origin, row *outbox.Row, page *rowread.Page, recorded uint64) error {
	p := f.publisher
	e := &row.Event
	index := was.index
	// A row with status "published" gets here only if NATS has lost its message. Resend it, but don't mark it as published
	// again. Meanwhile the application might set the row to pending to have it sent once more, and our update would overwrite
	// that request.
	if string(e.Status) == "published" {
		p.tracker.SetVersion(index, rowversion.DontMark)
	} else {
		p.tracker.SetVersion(index, e.RowVersion)
	}
	f.sent.add(string(e.ID), sentRow{index: index, digest: e.RowVersion.Digest, readAt: page.Now, read: page.Snapshot}, recorded)
	if f.changes.isDoubtful(was, row) {
		p.doubts.Store(index, true)
	}
	if row.Unprintable != "" {
		return p.rejectEvent(index, e, row.Unprintable)
	}
	return p.sendEvent(index, e)
}

// sendWithoutRow sends an event with its values from WAL. No row will be marked as published for this event, even if one with
// the same id is inserted later.
func (f *follower) sendWithoutRow(in *insert) error {
	e := &in.event
	if e.RowVersion == (rowversion.Version{}) {
		for _, value := range [][]byte{e.AggregateType, e.AggregateID, e.EventType, e.Payload, e.Headers, e.CreatedAt} {
			f.hasher.Add(value)
		}
		e.RowVersion.Digest = f.hasher.Sum()
	}
	f.publisher.tracker.SetVersion(in.index, rowversion.DontMark)
	e.Emitted = true
	return f.publisher.sendInsert(in.index, e, in.missing, in.defect)
}
