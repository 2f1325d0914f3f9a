package pipeline

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/skipped"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/decoding"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
)

// reader takes each message of the walsender through the decoder to the queue. It runs in the goroutine that reads from the
// connection, so an event of a backlog costs neither a channel nor a switch of goroutines.
// It implements replication.Handler.
type reader struct {
	stop      context.CancelCauseFunc // ends the reading, with a cause; set by Pipeline.Read
	decoder   *decoder.Decoder        // knows the relations that this session has sent
	publisher *publisher              // sends the events
	fromTable *tableRows              // gets the requests, and publishes the first work
	rowReader *rowReader              // reads the rows of the events; nil: the relay follows inserts
	queue     *queue                  // gets the events, and passes them to the publisher
	journal   Journal
	catalog   Catalog
	table     outbox.Table // stands for the tables that can be used
	report    telemetry.Reporter
	streaming func() // called once, when events are published as they come
	// checkPlace is Config.CheckPlace.
	checkPlace func() error

	// done is the position up to which every event is recorded. The slot may give those events again, since
	// a crash of Postgres can set its confirmed LSN back; the reader skips them.
	done event.Position
	// first is the work from the table that comes before the first event of the slot.
	first firstWork
	// batch is a batch from the table that an earlier session has not finished; empty: there is none.
	batch record.TableBatch
	// refill is nil unless lost messages must be sent again.
	refill *refill
	// ignored has tables that the decoder doesn't have.
	ignored ignoredTables
	// secrets lets the decoder follow a secret that is replaced.
	secrets secrets
	// lastNotice was handled already: a transaction has one notice for each deferred event.
	lastNotice notice
	// hasCatchUp says that the open transaction has a catch-up request: see postgres.CatchUpPrefix.
	hasCatchUp bool
	// tasks has the work of periodic jobs that waits for the slot.
	tasks tasks
	// sweeps wakes the sweeper when a command such as `wait` asks the relay to catch up.
	sweeps sweeps
	// sampled is the commit time of the last event that was to be compared with its row.
	sampled time.Time
	// background sends queued events while the reader waits for the slot.
	background backgroundFlush
	// failed is the error with which Idle or the background flush has ended the reading.
	failed error
	// last is the last event that was read, until the next message shows whether its transaction has more.
	last lastEvent
	// received is the LSN up to which WAL was read. Status reads it from other goroutines.
	received atomic.Uint64
}

// firstWork describes the rows that are published from the table before the first event of the slot that the stream doesn't
// have yet.
type firstWork struct {
	due      bool // there is such work, and it has not begun
	backfill bool // a backfill is part of it, besides the rest of a batch
	interim  bool // the session ends after the rest of the batch: see tableset.Set
	// backfillAfter is Config.BackfillAfter.
	backfillAfter pglogrepl.LSN
}

// Data implements replication.Handler.
func (r *reader) Data(start pglogrepl.LSN, data []byte) error {
	if err := cmp.Or(r.takeTurn(), r.checkPlace()); err != nil {
		return err
	}
	kind, err := decoding.Decode(r.decoder, start, data)
	if err == nil && kind == decoder.BadRequest {
		kind, err = r.decodeWithPresentSecrets(data)
	}
	if err == nil && kind != decoder.Insert {
		err = r.handleUndecoded(kind, parseLogicalMessage(data, false))
	}
	return r.handleDecoded(kind, err)
}

func (r *reader) handleDecoded(kind decoder.Kind, err error) error {
	isNoEvent := kind == decoder.Nothing || kind == decoder.Other || kind == decoder.Insert && !decoding.IsEvent(&r.decoder.Event)
	if err == nil && !isNoEvent {
		err = r.publishLastEvent(kind == decoder.Commit)
	}
	switch {
	case err != nil:
		return err
	case kind == decoder.Insert:
		return r.handleInsert(&r.decoder.Event, !isNoEvent)
	case kind == decoder.Request:
		return r.handleRequest(r.decoder.Event.Position, r.decoder.Event.XID, r.decoder.Request)
	case kind == decoder.Commit:
		r.markReadUpTo(r.decoder.End)
		if r.hasCatchUp {
			r.hasCatchUp = false
			r.journal.AnswerCatchUp(r.decoder.End)
			r.sweeps.noteCatchUp()
			r.publisher.holds.askForSearch()
		}
		return r.stopIfBackfillDue()
	case kind == decoder.Other:
		return r.handleUnknownTable(r.decoder.Other())
	}
	return nil
}

// Keepalive implements replication.Handler. Outside a transaction, the end of WAL in a keepalive can be
// confirmed like that of a commit: there are no events up to it that were not read. So the slot also
// advances while only other tables change.
func (r *reader) Keepalive(walEnd pglogrepl.LSN, urgent bool) error {
	if err := r.takeTurn(); err != nil {
		return err
	}
	if err := r.publishFirstWork(); err != nil {
		return err
	}
	if !r.decoder.InTransaction() {
		r.markReadUpTo(walEnd)
	}
	if urgent {
		r.journal.Hurry()
	}
	return r.stopIfBackfillDue()
}

// markReadUpTo says that every event up to lsn has been read.
func (r *reader) markReadUpTo(lsn pglogrepl.LSN) {
	r.publisher.tracker.Cover(lsn)
	r.received.Store(uint64(lsn))
}

// Notice implements replication.Handler.
func (r *reader) Notice(text string) {
	r.report.SlotNotices.Again("Postgres notice about the slot", "slot", r.table.Slot, "notice", text)
	r.report.SlotNotices.Lapse("no more Postgres notices about the slot")
}

// Idle implements replication.Handler. It flushes the published events, which otherwise would wait for the
// next message of the walsender.
func (r *reader) Idle() {
	if !r.background.isReadersTurn {
		return
	}
	if r.failed == nil && r.rowReader != nil {
		if err := r.flushWholeTransactions(); err != nil {
			r.fail(err)
		}
	}
	r.publisher.sender.Flush()
	r.yieldTurn()
}

// fail ends the reading with an error that no method of replication.Handler can return.
func (r *reader) fail(err error) {
	r.failed = err
	r.stop(err)
}

// flushQueue publishes the queued events.
func (r *reader) flushQueue() error {
	r.beginPassingOn()
	defer r.endPassingOn()
	return r.queue.flush()
}

// flushWholeTransactions is flushQueue for the transactions that were read to their end.
func (r *reader) flushWholeTransactions() error {
	if !r.last.full {
		return r.flushQueue()
	}
	r.beginPassingOn()
	defer r.endPassingOn()
	return r.queue.flushBefore(r.last.event.Position.Commit)
}

// publishWaiting publishes all that comes before a request.
func (r *reader) publishWaiting() error {
	if err := r.publishFirstWork(); err != nil {
		return err
	}
	return r.flushQueue()
}

// Lost implements replication.Handler. It ends the wait that the reader may be in, since nothing more will
// come.
func (r *reader) Lost(err error) { r.stop(err) }

// publishFirstWork publishes, once, the rows that come before the events of the slot: a refill, the rest of a batch,
// and the backfill. It waits for the first event that the stream doesn't have yet, since the order of the
// stored events is fixed. With a refill or the rest of a batch it doesn't wait: the stream was matched with
// those rows, and not with events of the slot.
func (r *reader) publishFirstWork() error {
	if !r.first.due || r.refill == nil && len(r.batch.Left()) == 0 && !r.publisher.found.allPassed() {
		return nil
	}
	if err := r.flushQueue(); err != nil {
		return err
	}
	r.beginPassingOn()
	defer r.endPassingOn()
	r.first.due = false
	if err := r.fromTable.listBacklog(); err != nil { // its snapshot is not to be held for as long as a batch takes
		return fmt.Errorf("list the backlog: %w", err)
	}
	if r.refill != nil {
		if err := r.refill.run(r.fromTable); err != nil {
			return fmt.Errorf("send lost events again: %w", err)
		}
	}
	if len(r.batch.Left()) > 0 {
		r.done = r.batch.End // the slot gives its request again
		if err := r.fromTable.resumeBatch(r.batch); err != nil {
			return err
		}
	}
	if err := r.publisher.stopIfOnlyRecording(); err != nil {
		return err
	}
	if r.first.interim {
		return tableset.ErrChanged
	}
	if r.first.backfillAfter != 0 {
		return r.stopIfBackfillDue()
	}
	if r.first.backfill {
		if err := r.fromTable.publishBacklog(); err != nil {
			return fmt.Errorf("backfill: %w", err)
		}
	}
	r.streaming()
	return nil
}

// stopIfBackfillDue ends a session with Config.BackfillAfter, once it has read that transaction and recorded its events.
func (r *reader) stopIfBackfillDue() error {
	after := r.first.backfillAfter
	if after == 0 || r.first.due || pglogrepl.LSN(r.received.Load()) <= after {
		return nil
	}
	if err := r.flushQueue(); err != nil {
		return err
	}
	r.beginPassingOn()
	defer r.endPassingOn()
	return cmp.Or(r.publisher.drain(), errclass.ErrBackfillDue)
}

// handleRequest publishes the rows that a request asks for. In the order of commits it counts as one event:
// everything before it is recorded first, and it is recorded before anything that follows.
func (r *reader) handleRequest(end event.Position, xid uint32, request event.Request) error {
	r.beginPassingOn()
	defer r.endPassingOn()
	if err := r.publishWaiting(); err != nil || end.Compare(r.done) <= 0 {
		return err
	}
	return r.fromTable.publishRequest(end, xid, request)
}

// handleInsert takes a row that was inserted, unless it is done already or is no event.
func (r *reader) handleInsert(e *event.Event, isEvent bool) error {
	if err := r.publishFirstWork(); err != nil || e.Position.Compare(r.done) <= 0 {
		return err
	}
	switch {
	case isEvent:
		r.last.keep(e, r.decoder.Missing, r.decoder.Defect)
		r.last.event.RowVersion = r.versionOf(e)
		r.noteUnsent()
	case decoding.IsPending(e):
		r.report.Metrics.NotSent[telemetry.Scheduled].Inc()
	default:
		r.ignoreInsert(e)
	}
	return nil
}

// ignoreInsert reports a row that was inserted with another status than pending. One that is inserted as done is no event. If
// the relay follows rows, the sweep publishes a row that becomes pending, so nothing is skipped for good.
func (r *reader) ignoreInsert(e *event.Event) {
	status := string(e.Status)
	isDone := status == "published" || status == "failed"
	if r.report.Metrics.Ignored.Inc(); isDone && r.rowReader != nil || status == "ignored" && r.table.Columns.AsIs {
		return
	}
	r.report.IgnoredInserts.Again("ignored an inserted row whose status isn't pending", "id", string(e.ID), "status", status, "position", e.Position.String())
	r.report.IgnoredInserts.Lapse("no more inserted rows ignored")
	if !isDone && r.rowReader == nil {
		r.journal.Skip(skipped.Skip{Reason: skipped.Status, Position: e.Position, ID: r.storableID(e.ID)})
	}
}

// versionOf returns the version of the row that was decoded last, if its outcome is to depend on that. Otherwise it returns one
// version a second, which the recorder only compares with its row.
func (r *reader) versionOf(e *event.Event) rowversion.Version {
	if r.rowReader == nil && r.table.Mode != outbox.Delete {
		if e.Emitted || e.Commit.Sub(r.sampled).Abs() < time.Second {
			return rowversion.Version{}
		}
		r.sampled = e.Commit
	}
	return r.decoder.Version()
}

// lastEvent is an event that was read and isn't added to the tracker yet, so a session can end without it.
type lastEvent struct {
	event   event.Event
	memory  []byte   // of its values
	missing []string // its columns that WAL doesn't have
	defect  string   // see decoder.Decoder.Defect
	full    bool     // there is such an event
}

// keptMemory is how much memory is kept in any case, so that most events cost no allocation.
const keptMemory = 64 << 10

// keep copies the event.
func (h *lastEvent) keep(e *event.Event, missing []string, defect string) {
	if n := e.Size(); n > cap(h.memory) || cap(h.memory) > max(4*n, keptMemory) {
		decoding.CollectGarbageFor(n)
		h.memory = make([]byte, 0, max(n, keptMemory))
	}
	e.CopyTo(&h.event, h.memory)
	h.missing, h.defect, h.full = missing, defect, true
}

// publishLastEvent publishes the event that was read last. endsTransaction says that its transaction has no other after it.
func (r *reader) publishLastEvent(endsTransaction bool) error {
	if !r.last.full {
		return nil
	}
	r.beginPassingOn()
	defer r.endPassingOn()
	r.last.full = false
	r.last.event.Last = endsTransaction
	if err := r.queue.add(&r.last); err != nil {
		return err
	}
	if r.rowReader == nil && len(r.queue.inserts) == 1 {
		r.requestFlush()
	}
	return nil
}
