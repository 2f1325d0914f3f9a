package pipeline

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
)

// queue holds the events from the slot that wait for an answer from Postgres. Each waits until the gate admits its transaction.
// With OUTBOX_FOLLOW=rows, it also waits for its row, and one query answers both questions. If its aggregate may have
// a parked event, it waits for that answer, too.
//
// The events are in the tracker already, so no LSN after them is confirmed. Only the goroutine that has the turn uses the queue:
// see backgroundFlush.
type queue struct {
	publisher *publisher
	// rowReader is nil with OUTBOX_FOLLOW=inserts.
	rowReader *rowReader
	inserts   []insert
	// memory holds the column values of the inserts. Its length is the part in use.
	memory []byte
	// awaitsCommit is true while inserts wait for the slot to deliver the rest of their transaction. Other goroutines read it.
	awaitsCommit atomic.Bool
}

// insert is an event in the queue.
type insert struct {
	// event holds the inserted values, as decoded from WAL.
	event event.Event
	id    string
	// index is the event's running number in this session, which the checkpoint.Tracker assigns.
	index uint64
	// foundAt is the stream sequence at which an earlier session stored this event, or 0 if none did. It is set only with
	// OUTBOX_FOLLOW=rows, for messages that the stream has since removed.
	foundAt uint64
	// missing is the list of columns whose values are not in WAL for this insert.
	missing []string
	defect  string
}

// These constants limit the number and the total size of the inserts in the queue.
const (
	pageInserts = 1024
	pageBytes   = 1 << 20
)

// add adds an event from the slot to the tracker. It sends the event at once if that needs no query, and otherwise queues it.
func (q *queue) add(last *lastEvent) error {
	p := q.publisher
	e := &last.event
	if err := q.makeRoom(e.Size()); err != nil {
		return err
	}
	index, err := p.trackEvent(e)
	if err != nil {
		return err
	}
	if q.rowReader == nil && e.RowVersion != (rowversion.Version{}) {
		p.tracker.SetVersion(index, e.RowVersion)
	}
	m, isStored := p.findStored(index, e.Position, e.ID, e)
	switch {
	case isStored && q.rowReader == nil:
		if len(last.missing) == 0 && !e.Emitted {
			p.tracker.SetChecksum(index, e.Checksum())
		}
		p.markFound(index, m.sequence, e.AggregateType)
		return nil
	case isStored && (e.Emitted || m.hasVersion()):
		q.rowReader.noteFound(index, string(e.ID), m.version)
		p.markFound(index, m.sequence, e.AggregateType)
		return nil
	case q.rowReader == nil && len(q.inserts) == 0 && q.needsNoQuery(index, e):
		return p.sendInsert(index, e, last.missing, last.defect)
	}
	return q.append(insert{id: string(e.ID), index: index, foundAt: m.sequence, missing: last.missing, defect: last.defect}, e)
}

func (q *queue) admits(e *event.Event) bool { return q.publisher.gate.Admits(e.XID, e.Position.Commit) }

// needsNoQuery reports whether an event can be sent or parked at once, with OUTBOX_FOLLOW=inserts.
func (q *queue) needsNoQuery(index uint64, e *event.Event) bool {
	return q.admits(e) && !q.publisher.holds.needsVerdict(index, e)
}

// makeRoom sends the events that need no query. If an event of this size still doesn't fit, it empties the queue.
func (q *queue) makeRoom(size int) error {
	if err := q.flushReady(); err != nil {
		return err
	}
	if len(q.inserts) == pageInserts || len(q.memory)+size > pageBytes {
		return q.flush()
	}
	return nil
}

// append queues an insert with a copy of its event.
func (q *queue) append(next insert, e *event.Event) error {
	size := e.Size()
	// This event is too large to copy. Send it now, before its memory is reused for the next event.
	if size > pageBytes {
		next.event = *e
		q.inserts = append(q.inserts, next)
		return q.flush()
	}
	if q.memory == nil {
		q.memory = make([]byte, 0, pageBytes)
	}
	e.CopyTo(&next.event, q.memory[len(q.memory):])
	q.inserts = append(q.inserts, next)
	q.memory = q.memory[:len(q.memory)+size]
	return nil
}

// hasStoredEvent reports whether an earlier session has already stored one of the queued events in the stream.
func (q *queue) hasStoredEvent() bool {
	return slices.ContainsFunc(q.inserts, func(in insert) bool { return in.foundAt != 0 })
}

// flush sends, skips or parks each insert in order. After an error, the unfinished inserts stay in the queue.
func (q *queue) flush() error { return q.flushAllBut(0) }

// flushBefore publishes the inserts, except those of the transaction that the slot is still delivering. The argument is that
// transaction's commit LSN.
//
// With OUTBOX_FOLLOW=rows, any of its inserts may turn out to be the last one that is sent, and must then get the header Outbox-Last.
func (q *queue) flushBefore(open pglogrepl.LSN) error {
	first := slices.IndexFunc(q.inserts, func(in insert) bool { return in.event.Position.Commit == open })
	if first < 0 {
		return q.flush()
	}
	return q.flushAllBut(len(q.inserts) - first)
}

// flushAllBut is like flush, but leaves the given number of inserts at the end of the queue.
func (q *queue) flushAllBut(kept int) error {
	q.awaitsCommit.Store(false)
	for len(q.inserts) > kept {
		// Send nothing once the session is stopping, even if the slot still delivers inserts.
		if err := context.Cause(q.publisher.ctx); err != nil {
			return err
		}
		// Send buffered messages now, so that they don't wait for the query.
		q.publisher.sender.Flush()
		if err := q.queryAndPublish(q.inserts[:len(q.inserts)-kept]); err != nil {
			return err
		}
	}
	q.awaitsCommit.Store(kept > 0)
	return nil
}

// queryAndPublish waits for Postgres's answer about the given inserts, which are the first in the queue. It publishes at least one.
func (q *queue) queryAndPublish(inserts []insert) error {
	if q.rowReader != nil {
		finished, err := q.rowReader.publishRows(inserts)
		q.removeFirst(finished)
		return err
	}
	if err := q.publisher.awaitCommit(&inserts[0].event); err != nil {
		return err
	}
	return q.flushAdmitted()
}

// flushAdmitted publishes the first inserts, as far as the gate admits them now. With OUTBOX_FOLLOW=rows it publishes none, since
// they need their rows.
func (q *queue) flushAdmitted() error {
	if q.rowReader != nil {
		return nil
	}
	for {
		if err := q.flushReady(); err != nil {
			return err
		}
		admitted := q.listAdmitted()
		if len(admitted) == 0 {
			return nil
		}
		// The gate may have admitted more events meanwhile.
		if holds := q.publisher.holds; holds.needsVerdict(admitted[0].index, admitted[0].event) {
			if err := holds.judge(admitted); err != nil {
				return err
			}
		}
	}
}

// listAdmitted returns the first inserts, as far as the gate admits them now.
func (q *queue) listAdmitted() (admitted []trackedEvent) {
	for i := range q.inserts {
		in := &q.inserts[i]
		if !q.admits(&in.event) {
			break
		}
		admitted = append(admitted, trackedEvent{in.index, &in.event})
	}
	return admitted
}

// flushReady publishes the first inserts, as far as they need no query. With OUTBOX_FOLLOW=rows it publishes none, since they
// need their rows.
func (q *queue) flushReady() error {
	finished := 0
	defer func() { q.removeFirst(finished) }()
	for q.rowReader == nil && finished < len(q.inserts) && q.needsNoQuery(q.inserts[finished].index, &q.inserts[finished].event) {
		in := &q.inserts[finished]
		if err := q.publisher.sendInsert(in.index, &in.event, in.missing, in.defect); err != nil {
			return err
		}
		finished++
	}
	return nil
}

func (q *queue) removeFirst(count int) {
	q.inserts = slices.Delete(q.inserts, 0, count)
	if len(q.inserts) == 0 {
		q.memory = q.memory[:0]
	}
}
