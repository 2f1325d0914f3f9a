package pipeline

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/rowversion"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/telemetry"
)

// follower publishes inserts with OUTBOX_FOLLOW=rows. The slot supplies only ids and order: the content is read from the table.
//
// To read many rows with one query, the follower collects inserts in a buffer, called the page, until the page is full or the
// slot is idle. It runs in the goroutine that reads the slot.
type follower struct {
	publisher *publisher
	rows      CommittedRows
	report    telemetry.Reporter
	sent      *sentRows
	changes   changes

	// duplicateWindow is how long the stream drops a second message with the same row id, or 0 if it never does.
	duplicateWindow time.Duration
	// recordedBefore is the position that the checkpoint had reached before it was rewound. The relay rewinds the checkpoint if
	// the stream has lost messages.
	recordedBefore event.Position

	page []insert
	// memory holds the column values of the buffered inserts in f.page. Its length is the part in use.
	memory []byte
	hasher rowversion.Hasher

	// hasNamedPause is true once this session has logged that skipping a row can pause publishing. That is logged only once.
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
	// foundAt is 0 if the event must be sent. Otherwise an earlier session stored the event at this stream sequence, and the
	// message has since been removed from the stream.
	foundAt uint64
	// missing is the list of columns whose values are not in WAL for this insert.
	missing []string
	defect  string
}

func (in *insert) origin() origin {
	return origin{position: in.event.Position, index: in.index, version: in.event.RowVersion, xid: in.event.XID}
}

// The follower buffers at most pageInserts inserts, whose values take at most pageBytes. It reads at most pageRowBytes of their
// rows from the table at once.
const (
	pageInserts  = 1024
	pageBytes    = 1 << 20
	pageRowBytes = 16 << 20
)

// addInsert registers an event from the slot with the tracker, and buffers it in f.page until its row is read.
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
	// Send a large event at once, before the reader reuses the event's memory. That avoids copying it.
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

// flushBefore publishes the buffered inserts that precede the transaction with the given commit LSN. The slot is still
// delivering that transaction. Its inserts stay buffered, because the last one needs the header Outbox-Last, and more may
// follow.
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
	all := f.page
	for len(f.page) > kept {
		// A stopping session still reads from the slot, but must not send any more.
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

// reading pairs an insert with the result of the query for its row. The page field is nil for an event of outbox_emit, which has no row.
type reading struct {
	insert *insert
	page   *rowread.Page
	// isSendable is true if the decision to send this insert has already been made, while looking ahead from the previous insert.
	isSendable bool
}

// row returns the insert's current row. It returns nil if the row was deleted, or if the event never had one.
func (r reading) row() *outbox.Row {
	if r.page == nil {
		return nil
	}
	return r.page.Rows[r.insert.id]
}

// readRows reads the current rows of the inserts, with one query per table. The result may cover only the first few inserts,
// but at least one. It ends early at an insert whose transaction isn't visible yet, or when the rows reach a size limit.
func (f *follower) readRows(inserts []insert) ([]reading, error) {
	wantedByTable := map[string]rowread.Wanted{}
	for i := range inserts {
		if in := &inserts[i]; !in.event.Emitted {
			table, _ := event.CutTable(in.id)
			wanted := wantedByTable[table]
			wanted.IDs = append(wanted.IDs, in.id)
			wanted.XIDs = append(wanted.XIDs, in.event.XID)
			wanted.Created.Add(f.publisher.partitionTime(&in.event))
			wantedByTable[table] = wanted
		}
	}
	readings := make([]reading, 0, len(inserts))
	pages := map[string]*rowread.Page{}
	taken := map[string]int{}
	room := pageRowBytes
	for i := range inserts {
		in := &inserts[i]
		if in.event.Emitted {
			readings = append(readings, reading{insert: in})
			continue
		}
		table, _ := event.CutTable(in.id)
		page := pages[table]
		if page == nil && room > 0 {
			// Wait only for the first insert's transaction. Waiting for a later one would delay rows that are already visible.
			var awaited uint32
			if i == 0 {
				awaited = in.event.XID
			}
			var err error
			if page, err = f.rows.Read(f.publisher.ctx, wantedByTable[table], awaited, f.publisher.sender.LargestEvent(), room); err != nil {
				return nil, err
			}
			for _, row := range page.Rows {
				room -= row.Event.Size()
			}
			pages[table] = page
		}
		taken[table]++
		if page == nil || taken[table] > page.Answered || !page.Unreadable && !page.Snapshot.Visible(in.event.XID) {
			break
		}
		readings = append(readings, reading{insert: in, page: page})
	}
	return readings, nil
}

// publishInsert sends an inserted row with its current content, or with the inserted values if it has been deleted. It skips a
// row that must not be sent, such as a cancelled one.
//
// The argument "later" lists the following inserts, to show whether this one ends its transaction. "recorded" is how many of
// the session's events the checkpoint had passed before the row was read.
func (f *follower) publishInsert(r reading, later []reading, recorded uint64) error {
	p := f.publisher
	e := &r.insert.event
	row := r.row()
	was := r.insert.origin()
	if r.insert.foundAt != 0 {
		f.noteGoneMessage(was, r.insert.id, row)
		p.markFound(r.insert.index, r.insert.foundAt, e.AggregateType)
		return nil
	}
	reason, err := f.judgeInsert(r, recorded)
	switch {
	case err != nil:
		return err
	case reason != "":
		f.reportNotSent(was, r.insert.id, reason)
		return p.skipEvent(r.insert.index, e.Position.Commit)
	}
	if e.Last, err = f.endsTransaction(r.insert, later, recorded); err != nil {
		return err
	}
	if row == nil {
		if !e.Emitted {
			f.report.Board.Raise(problem.RowsGone, "", "id", r.insert.id)
		}
		return f.sendWithoutRow(r.insert)
	}
	committed := &row.Event
	committed.Position = e.Position
	committed.XID = e.XID
	committed.Commit = e.Commit
	committed.Last = e.Last
	return f.sendRow(was, row, r.page, recorded)
}

// noteGoneMessage decides whether to mark a row as published when its message, sent by an earlier session, has already left the
// stream. The row is marked only if it provably hasn't changed since it was sent. Otherwise it stays pending, and is sent again
// later.
func (f *follower) noteGoneMessage(was origin, id string, row *outbox.Row) {
	if row != nil && f.changes.isAsSent(was, row) {
		f.noteFound(was.index, id, row.Event.RowVersion.Digest)
		return
	}
	f.publisher.tracker.SetVersion(was.index, rowversion.None)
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
	// If the row is already marked as published, we are resending a message that NATS has lost. Leave the row alone then. The
	// application may set it back to pending to request a new event, and marking it again would lose that event.
	if string(e.Status) == "published" {
		p.tracker.SetVersion(index, rowversion.None)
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
	f.publisher.tracker.SetVersion(in.index, rowversion.None)
	e.Emitted = true
	return f.publisher.sendInsert(in.index, e, in.missing, in.defect)
}
