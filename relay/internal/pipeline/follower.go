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

// follower sends the rows of inserts as they are committed, if the relay follows rows. The slot gives ids and order. Each insert
// is added to the tracker at once, and waits in a page until that is full or the slot is idle. It runs in the reader's goroutine.
type follower struct {
	publisher *publisher
	rows      CommittedRows
	report    telemetry.Reporter
	sent      *sentRows
	changes   changes

	duplicateWindow time.Duration  // for how long the stream refuses a row's id; 0: it doesn't
	recordedBefore  event.Position // see startup.Point

	page   []insert
	memory []byte // of the page's events; its length is the part in use
	hasher rowversion.Hasher

	hasNamedPause bool // see reportNotSent

	awaitsCommit atomic.Bool // the page waits for the rest of a transaction; other goroutines read it
}

// insert is an event of the slot that waits for its row.
type insert struct {
	event   event.Event // as WAL has it
	id      string
	index   uint64   // in the tracker
	foundAt uint64   // the sequence of its message, which an earlier session has sent and which is gone; 0: it is still to be sent
	missing []string // as in heldEvent
	defect  string
}

func (in *insert) origin() origin {
	return origin{position: in.event.Position, index: in.index, version: in.event.RowVersion, xid: in.event.XID}
}

// Limits of a page: its inserts, their bytes, and the bytes of the rows that are read at once.
const (
	pageInserts  = 1024
	pageBytes    = 1 << 20
	pageRowBytes = 16 << 20
)

// addInsert adds the held event to the tracker and to the page.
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
	if size > pageBytes { // it is sent before the reader holds the next one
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

// noteFound has the row of an earlier session's message marked only if it has the message's version.
func (f *follower) noteFound(index uint64, id string, version rowversion.Digest) {
	_, recorded := f.publisher.tracker.Progress()
	f.publisher.tracker.SetVersion(index, rowversion.Version{Digest: version})
	f.sent.add(id, sentRow{index: index, digest: version}, recorded)
}

// holdsFound reports whether the page has an event that the stream has, too.
func (f *follower) holdsFound() bool {
	return slices.ContainsFunc(f.page, func(in insert) bool { return in.foundAt != 0 })
}

// flush gives each insert of the page its message or its outcome, in order. After an error, the page has those that are left.
func (f *follower) flush() error { return f.flushAllBut(0) }

// flushBefore is flush for the transactions before one that isn't read to its end. Only the later rows of that one
// show which of its messages is the last.
func (f *follower) flushBefore(open pglogrepl.LSN) error {
	first := slices.IndexFunc(f.page, func(in insert) bool { return in.event.Position.Commit == open })
	if first < 0 {
		return f.flush()
	}
	return f.flushAllBut(len(f.page) - first)
}

// flushAllBut is flush, but leaves the last inserts in the page.
func (f *follower) flushAllBut(kept int) error {
	f.awaitsCommit.Store(false)
	all := f.page
	for len(f.page) > kept {
		if err := context.Cause(f.publisher.ctx); err != nil { // the end of a session reads on, and must send nothing
			return err
		}
		f.publisher.sender.Flush() // published events don't wait for Postgres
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

// reading is an insert with the page of rows that answers it. An emitted event has none.
type reading struct {
	insert *insert
	page   *rowread.Page
	// isSendable says that the insert before it has judged it already, and that it is to be sent.
	isSendable bool
}

// row returns nil if the row is gone, or the event has none.
func (r reading) row() *outbox.Row {
	if r.page == nil {
		return nil
	}
	return r.page.Rows[r.insert.id]
}

// readRows reads the rows of the first inserts, with one reading for each table. It returns at least one, and ends
// before the first that is not visible yet, or for which there is no room.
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
			var awaited uint32 // only the first insert waits, so that the visible ones before it are sent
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

// publishInsert sends the row of an insert, or the insert itself if its row is gone, or nothing. later are the readings after it.
// recorded is how many events were recorded before the rows were read.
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

// noteGoneMessage decides whether the row of a message that is gone takes its outcome. A row that may have changed stays pending.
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

// sendRow sends a row that was read. If it has changed, that must be stored already.
func (f *follower) sendRow(was origin, row *outbox.Row, page *rowread.Page, recorded uint64) error {
	p := f.publisher
	e := &row.Event
	index := was.index
	if string(e.Status) == "published" { // the broker has forgotten its message; a second mark could undo a requeue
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

// sendWithoutRow sends an event as WAL has it. Its outcome is for no row that gets its id later.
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
