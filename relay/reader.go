package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/decoder"
	"outbox-relay/internal/skipped"
	"outbox-relay/internal/tableset"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
)

// reader takes each message of the walsender through the decoder to the publisher. All of it runs in the
// goroutine that reads from the connection, so an event costs neither a channel nor a switch of goroutines.
// It implements replication.Handler.
type reader struct {
	stop      context.CancelCauseFunc // ends the reading, with a cause; set by session.run
	decoder   *decoder.Decoder        // knows the relations that this session has sent
	publisher *publisher              // gets the events
	rows      *tableRows              // gets the requests, and publishes what comes before the first event
	recorder  *recorder               // reads rows that lack columns in WAL
	table     outbox.Table            // stands for the tables that can be used
	report    reports
	slot      string // its name
	streaming func() // called once, when events are published as they come

	// done is the position up to which every event is recorded. The slot may give those events again, since
	// a crash of Postgres can set its confirmed LSN back; the reader skips them.
	done event.Position
	// first is what must be published from the table before the first event of the slot.
	first firstWork
	// batch is a batch from the table that an earlier session has not finished; empty: there is none.
	batch record.TableBatch
	// ignored has tables that the decoder doesn't have.
	ignored ignoredTables
	// secrets lets the decoder follow a secret that is replaced.
	secrets secrets
	// lastNotice was handled already: a transaction has one notice for each deferred event.
	lastNotice notice
	// held is the last event that was read, until the next message shows whether its transaction has more.
	held heldEvent
	// received is the LSN up to which WAL was read. Status reads it from other goroutines.
	received atomic.Uint64
}

// firstWork is what is published from the table before the first event of the slot that the stream doesn't
// have yet.
type firstWork struct {
	due      bool // there is such work, and it has not begun
	backfill bool // a backfill is part of it, besides the rest of a batch
	interim  bool // the session ends after the rest of the batch: see tableset.Set
}

// Data implements replication.Handler.
func (r *reader) Data(start pglogrepl.LSN, data []byte) error {
	kind, err := decode(r.decoder, start, data)
	if err == nil && kind == decoder.BadRequest {
		kind, err = r.decodeWithPresentSecrets(data)
	}
	if err == nil && kind != decoder.Insert {
		err = r.handleUndecoded(kind, parseLogicalMessage(data, false))
	}
	return r.handleDecoded(kind, err)
}

func (r *reader) handleDecoded(kind decoder.Kind, err error) error {
	if err == nil && kind != decoder.Nothing && kind != decoder.Other {
		err = r.release(kind == decoder.Commit)
	}
	switch {
	case err != nil:
		return err
	case kind == decoder.Insert:
		return r.insert(&r.decoder.Event)
	case kind == decoder.Request:
		return r.request(r.decoder.Event.Position, r.decoder.Event.XID, r.decoder.Request)
	case kind == decoder.Commit:
		r.cover(r.decoder.End)
	case kind == decoder.Other:
		return r.handleUnknownTable(r.decoder.Other())
	}
	return nil
}

// decode decodes and checks the message whose walStart is start.
func decode(d *decoder.Decoder, start pglogrepl.LSN, data []byte) (decoder.Kind, error) {
	kind, err := d.Decode(data)
	return checkDecoded(d, start, kind, err)
}

// checkDecoded checks the LSNs that will be recorded or confirmed: a number that arrived damaged must not become the checkpoint. A
// Commit's start is the end of its transaction, so the two must be equal.
func checkDecoded(d *decoder.Decoder, start pglogrepl.LSN, kind decoder.Kind, err error) (decoder.Kind, error) {
	if err == nil && kind == decoder.Commit && d.End != start {
		err = fmt.Errorf("%w: Commit says that its transaction ends at %s", decoder.ErrMalformed, d.End)
	}
	// A record begins at a multiple of MAXIMUM_ALIGNOF, at least 4. Another LSN would
	// be recorded before the Commit shows that it is wrong.
	if at := d.Event.Position.Commit; err == nil && kind == decoder.Insert && at%4 != 0 {
		err = fmt.Errorf("%w: Insert: its transaction commits at %s, where no WAL record can begin", decoder.ErrMalformed, at)
	}
	if err != nil {
		return kind, fmt.Errorf("decode the message at %s: %w", start, err)
	}
	return kind, nil
}

// Keepalive implements replication.Handler. Outside a transaction, the end of WAL in a keepalive can be
// confirmed like that of a commit: there are no events up to it that were not read. So the slot also
// advances while only other tables change.
func (r *reader) Keepalive(walEnd pglogrepl.LSN, urgent bool) error {
	if err := r.doFirst(); err != nil {
		return err
	}
	if !r.decoder.InTransaction() {
		r.cover(walEnd)
	}
	if urgent {
		r.recorder.hurry()
	}
	return nil
}

// cover says that every event up to lsn has been read.
func (r *reader) cover(lsn pglogrepl.LSN) {
	r.publisher.tracker.Cover(lsn)
	r.received.Store(uint64(lsn))
}

// Notice implements replication.Handler.
func (r *reader) Notice(text string) {
	r.report.causes.notice.Again("Postgres notice about the slot", "slot", r.slot, "notice", text)
	r.report.causes.notice.Lapse("no more Postgres notices about the slot")
}

// Idle implements replication.Handler. It flushes what was published, which otherwise would wait for the
// next message of the walsender.
func (r *reader) Idle() { r.publisher.chain.Flush() }

// Lost implements replication.Handler. It ends the wait that the reader may be in, since nothing more will
// come.
func (r *reader) Lost(err error) { r.stop(err) }

// doFirst publishes, once, what comes from the table before the events of the slot: the rest of a batch,
// and the backfill. It waits for the first event that the stream doesn't have yet, since the order of what
// is already stored is fixed. With the rest of a batch it doesn't wait: the stream was matched with that
// batch, and not with events of the slot.
func (r *reader) doFirst() error {
	if !r.first.due || len(r.batch.Left()) == 0 && !r.publisher.found.done() {
		return nil
	}
	r.first.due = false
	if err := r.rows.listBacklog(); err != nil { // its snapshot is not to be held for as long as a batch takes
		return fmt.Errorf("list the backlog: %w", err)
	}
	if len(r.batch.Left()) > 0 {
		r.done = r.batch.End // the slot gives its request again
		if err := r.rows.finish(r.batch); err != nil {
			return err
		}
	}
	if r.first.interim {
		return tableset.ErrChanged
	}
	if r.first.backfill {
		if err := r.rows.backfill(); err != nil {
			return fmt.Errorf("backfill: %w", err)
		}
	}
	r.streaming()
	return nil
}

// request publishes the rows that a request asks for. In the order of commits it counts as one event:
// everything before it is recorded first, and it is recorded before anything that follows.
func (r *reader) request(end event.Position, xid uint32, request event.Request) error {
	if err := r.doFirst(); err != nil || end.Compare(r.done) <= 0 {
		return err
	}
	return r.rows.request(end, xid, request)
}

// insert takes a row that was inserted, unless it is done already or is no event.
func (r *reader) insert(e *event.Event) error {
	if err := r.doFirst(); err != nil || e.Position.Compare(r.done) <= 0 {
		return err
	}
	if !pending(e) {
		r.report.metrics.ignored.Inc()
		r.report.causes.ignored.Again("ignored an inserted row whose status isn't pending", "id", string(e.ID), "status", string(e.Status), "position", e.Position.String())
		r.report.causes.ignored.Lapse("no more inserted rows ignored")
		if status := string(e.Status); status != "published" && status != "failed" { // a row that is inserted as done is no event
			r.recorder.skips.add(skipped.Skip{Reason: skipped.Status, Position: e.Position, ID: r.storableID(e.ID)})
		}
		return nil
	}
	r.held.hold(e, r.decoder.Missing, r.decoder.Defect)
	return nil
}

// heldEvent is an event that was read and isn't added to the tracker yet, so a session can end without it.
type heldEvent struct {
	event   event.Event
	memory  []byte   // of its values
	missing []string // its columns that WAL doesn't have
	defect  string   // see decoder.Decoder.Defect
	full    bool     // there is such an event
}

// heldMemory is how much memory is kept in any case, so that most events cost no allocation.
const heldMemory = 64 << 10

// hold copies the event.
func (h *heldEvent) hold(e *event.Event, missing []string, defect string) {
	if n := e.Size(); n > cap(h.memory) || cap(h.memory) > max(4*n, heldMemory) {
		collectGarbageFor(n)
		h.memory = make([]byte, 0, max(n, heldMemory))
	}
	e.CopyTo(&h.event, h.memory)
	h.missing, h.defect, h.full = missing, defect, true
}

// release publishes the event that is held. last says that its transaction has no other behind it.
func (r *reader) release(last bool) error {
	if !r.held.full {
		return nil
	}
	r.held.full, r.held.event.Last = false, last
	e := &r.held.event
	index, stored, err := r.publisher.addEvent(e)
	if err != nil || stored {
		return err
	}
	if r.held.defect != "" {
		return r.publisher.reject(index, e, r.held.defect)
	}
	if len(r.held.missing) > 0 {
		defect, err := r.fill(e)
		if err != nil {
			return err
		}
		if defect != "" {
			return r.publisher.reject(index, e, defect)
		}
	}
	return r.publisher.publish(index, e)
}

// pending reports whether an inserted row is an event. A row without a status is one, too: the column had
// another name when it was inserted, so that it was not published.
func pending(e *event.Event) bool { return e.Status == nil || string(e.Status) == "pending" }

// fill reads from the table what an event lacks because it was written before the publication listed the
// columns. A column that the table doesn't have either is NULL. defect says why the event can't be
// published; empty: it can be.
func (r *reader) fill(e *event.Event) (defect string, err error) {
	columns := r.recorder.conn.db.table.Parts([]string{string(e.ID)})[0].Table.Layout.Columns
	names := slices.DeleteFunc(slices.Clone(r.held.missing), func(name string) bool { return !columns[name] })
	if len(names) == 0 {
		return "", nil
	}
	r.publisher.chain.Flush()
	err = r.recorder.visible(r.publisher.ctx, e.XID, func(ctx context.Context, db *database) error {
		return db.explainSchema(ctx, db.table.Fill(ctx, db.sql, e, names))
	})
	switch {
	case outbox.Unprintable(err):
		return fmt.Sprintf("its columns %v were not published when it was inserted, and Postgres can't send them: %s", names, err), nil
	case errors.Is(err, outbox.ErrNoRow):
		return fmt.Sprintf("its columns %v were not published when it was inserted, and its row is gone", names), nil
	}
	return "", err
}
