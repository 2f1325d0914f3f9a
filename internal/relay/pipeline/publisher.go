package pipeline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/sink/message"
)

// publisher sends events to the stream in the order in which it gets them, and records their outcomes in
// the tracker. The reader gives it events of the slot, and tableRows gives it rows of the table; only the
// goroutine that has the turn does so (see backgroundFlush). The chain reports outcomes to it from another goroutine, by the methods of
// sink.Listener.
type publisher struct {
	ctx           context.Context     // of the reading, set by Pipeline.Read: when it ends, every wait returns
	sender        Sender              // sends the events, and reports their outcomes
	tracker       *checkpoint.Tracker // holds every event until its outcome is recorded
	journal       Journal
	streamJournal StreamJournal
	rows          Rows
	gate          CommitGate
	report        telemetry.Reporter
	trace         Tracer
	halt          bool   // stop before an event that can't be published, instead of parking it
	stream        string // the stream's name, or route.AnyStream
	message       message.Config
	followsRows   bool
	onlyRecords   bool
	byTime        bool     // a table is partitioned by created_at
	sent          sentRows // the rowReader adds to it
	takesOver     bool     // see startup.Point
	doubts        sync.Map // has the indexes of the events for which changes.isDoubtful holds

	// position is that of the last event that was added to the tracker. Only the reader's goroutine uses
	// it.
	position event.Position
	// batch is being published from the table. It is nil while the events come from the slot.
	batch atomic.Pointer[batch]
	// found says which of the first events the stream already has. The chain's goroutine calls only
	// allowsCheckpointAt, which is safe for that.
	found foundEvents
	// barrier is the last event that was not sent: nothing after it may be sent before it is recorded.
	barrier barrier
	// readLimit is the number of rows that readPages asks for at once. It shrinks if the rows of several tables exceed
	// rowread.PageBytes, since the rest is read in vain.
	readLimit int
	// holds keeps later events of an aggregate behind a parked one.
	holds *holds
	// postponed has the index of each aggregate's last event that was skipped while its row stayed pending. See notePostponed.
	postponed map[aggregate]uint64
	// halted says before which event the relay stops, and why; nil: it doesn't. The reader or the chain
	// sets it.
	halted atomic.Pointer[Halt]
	// others is the subject on which others publish to the stream lately, as the checkpoint has it; empty:
	// they don't. The chain sets it.
	others atomic.Pointer[string]
	// lastStored is the sequence of the last event, or the stream's end at the start.
	lastStored atomic.Uint64
	// hasRegularPublisher says that another publisher has come back, so foreign messages no longer lapse.
	hasRegularPublisher atomic.Bool
	isWorkQueue         bool
	progress            progressRecord
}

// trackEvent adds an event of the slot to the tracker, and blocks while that is full.
func (p *publisher) trackEvent(e *event.Event) (index uint64, err error) {
	if err := p.journal.CheckCommit(p.ctx, e.Position.Commit); err != nil {
		return 0, err
	}
	if e.Emitted {
		return p.tracker.AddEmitted(p.ctx, e.Position, e.XID, e.ID)
	}
	return p.tracker.Add(p.ctx, e.Position, e.XID, e.ID)
}

// awaitCommit waits until the gate admits the transaction of an event from the slot.
func (p *publisher) awaitCommit(e *event.Event) error {
	if p.gate.Admits(e.XID, e.Position.Commit) {
		return nil
	}
	// Send buffered messages now, so that they don't wait for the query.
	p.sender.Flush()
	return p.gate.Await(p.ctx, e.XID, e.Position.Commit)
}

// findStored returns the message of the event that was added last, if the stream already has one. The event must then not be sent.
// e is nil for a row of the table.
func (p *publisher) findStored(index uint64, at event.Position, id []byte, e *event.Event) (m foundMessage, isStored bool) {
	p.position = at
	if e != nil && p.holds.listedEarlier.Has(e) {
		return m, false
	}
	return p.found.takeNext(index, at.Commit, id, e)
}

// markFound gives such an event its outcome.
func (p *publisher) markFound(index, sequence uint64, aggregateType []byte) {
	p.tracker.Stored(index, sequence, p.found.allowsCheckpointAt(index))
	p.report.Metrics.CountAlreadyStored(aggregateType, p.kind().name)
}

// stopIfOnlyRecording ends a session with Config.OnlyRecords, once it has recorded the events that the stream has. Call it before
// each event that may be a new one.
func (p *publisher) stopIfOnlyRecording() error {
	if !p.onlyRecords || !p.found.allPassed() {
		return nil
	}
	return cmp.Or(p.drain(), errclass.ErrRefillDue)
}

// reportResend reports a row that stays pending, since nobody knows which version of it an earlier session has sent.
func (p *publisher) reportResend(id string) {
	p.report.Resends.Again("a row may have changed, and its message is gone or had other settings: publishing it again", "id", id,
		"remedy", "none needed: consumers can drop a repetition by ce-id and Outbox-Version")
	p.report.Resends.Lapse("no more rows published again")
}

// sendInsert sends an event as WAL has it. missing and defect are as in lastEvent.
func (p *publisher) sendInsert(index uint64, e *event.Event, missing []string, defect string) (err error) {
	if defect == "" && len(missing) > 0 {
		if defect, err = p.fillMissingColumns(e, missing); err != nil {
			return err
		}
	}
	if isParked, err := p.holds.parkIfFollower(index, e); isParked || err != nil {
		return err
	}
	if defect != "" {
		return p.rejectEvent(index, e, defect)
	}
	return p.sendEvent(index, e)
}

// sendRow sends a row that was read from the table.
func (p *publisher) sendRow(index uint64, row *mapping.Row) error {
	if row.Unprintable != "" {
		return p.rejectEvent(index, &row.Event, row.Unprintable)
	}
	return p.sendEvent(index, &row.Event)
}

// fillMissingColumns reads the columns from the table that an event lacks because it was written before the publication
// listed them. A column that the table doesn't have either is NULL. defect says why the event can't be
// published; empty: it can be.
func (p *publisher) fillMissingColumns(e *event.Event, missing []string) (defect string, err error) {
	names := p.rows.Columns(string(e.ID), missing)
	if len(names) == 0 {
		return "", nil
	}
	p.sender.Flush()
	err = postgres.ConfirmFailure(outbox.Unprintable, func() error { return p.rows.Fill(p.ctx, e, names) })
	switch {
	case errclass.Of(err).Is(errclass.Unprintable):
		return fmt.Sprintf("its columns %v were not published when it was inserted, and Postgres can't send them: %s", names, errclass.Summarize(err)), nil
	case errors.Is(err, outbox.ErrNoRow):
		return fmt.Sprintf("its columns %v were not published when it was inserted, and its row is gone", names), nil
	}
	return "", err
}

// sendEvent sends the event with this index in the tracker. It waits first until the last event that was not
// sent is recorded. An event that no message can carry is parked, and many of them in a row are recorded
// together. e is copied.
func (p *publisher) sendEvent(index uint64, e *event.Event) error {
	if created := p.partitionTime(e); !created.IsZero() {
		p.tracker.SetCreated(index, created)
	}
	p.raiseBarrierOfAggregate(e)
	var err error
	if p.barrier.up {
		err = p.rejectEarly(e)
	}
	if err == nil {
		if err := p.awaitBarrier(); err != nil {
			return err
		}
		if err = p.sender.Publish(p.ctx, index, e); err != nil {
			p.barrier.judged = new(e.Position.Commit)
		}
	}
	if err == nil {
		return nil // before errors.As, whose target would be allocated for every event
	}
	var rejection *message.RejectedError
	if !errors.As(err, &rejection) {
		return err
	}
	return p.rejectEvent(index, e, rejection.Reason)
}

// partitionTime returns the time that tells the partition of the event's row, or the zero time.
func (p *publisher) partitionTime(e *event.Event) (created time.Time) {
	if p.byTime && !e.Emitted {
		created, _ = pgtime.Parse(string(e.CreatedAt)) // an infinity tells none
	}
	return created
}

// rejectEarly returns why no message can carry an event, if that doesn't rest on settings which were read before the event arrived.
func (p *publisher) rejectEarly(e *event.Event) error {
	err := p.sender.Fits(e)
	if judged := p.barrier.judged; err != nil && (judged == nil || *judged != e.Position.Commit) {
		_, err = message.Preview(p.message, e)
	}
	return err
}

// skipRequest lets the checkpoint pass a request that has nothing to publish. The chain needn't know: no
// earlier session can have sent a message for it.
func (p *publisher) skipRequest(end event.Position, xid uint32) error {
	index, err := p.tracker.Add(p.ctx, end, xid, nil)
	if err != nil {
		return err
	}
	p.tracker.Skip(index)
	p.position, p.barrier.index, p.barrier.up = end, index, true
	return nil
}

// drain waits until every event that was added has its outcome and that is recorded.
func (p *publisher) drain() error {
	if err := p.sender.Drain(p.ctx); err != nil {
		return err
	}
	p.journal.Hurry()
	return p.tracker.WaitEmpty(p.ctx)
}
