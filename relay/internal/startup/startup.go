// Package startup finds out where a session starts. It gathers the facts, carries out the plan of package recovery,
// and matches the stream with the slot. An adoption changes the same facts by hand.
package startup

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/internal/transit"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/audit"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/replication"
	"outbox-relay/sink/window"
)

// UnrecordedBound is how many events may be stored and not recorded yet. It bounds the events that must be matched
// after a crash. The checkpoint contains it, so a later release can change it.
const UnrecordedBound = 1 << 16

// Point is where a session begins: everything that the parts of a session need to know of earlier ones.
type Point struct {
	WAL                 *replication.Session      // reads from the slot, after the checkpoint
	Confirmed           pglogrepl.LSN             // the slot's confirmed LSN when reading began
	Checkpoint          record.Checkpoint         // as claimed by this session
	Batch               record.TableBatch         // to be finished first; found is then about the rest of this batch
	Found               window.Found              // which of the next events the stream already has
	Unmatched           map[string]window.Message // the messages of none of these whose events the slot may still deliver, by id
	Earlier             window.InTransit          // which of the next events earlier sessions may have sent
	Newcomer            bool                      // see window.Origin
	HasRegularPublisher bool                      // see provenance.Publisher
	// RecordedBefore is the position up to which events have had an outcome before, if the relay has gone back since.
	RecordedBefore event.Position
	TakesOver      bool            // the session makes the first backfill into a stream that others have published to
	Changes        rowread.Changes // that earlier sessions have stored; nil: the relay follows inserts
	Trial          window.Trial    // how the first event of the last session fared when it was sent alone
	// Resending and Facts are for the session's audit.Config.
	Resending audit.Resending
	Facts     provenance.Facts
	// The rows that the slot doesn't deliver, if they are still to be listed; nil: the list exists, or there
	// are none.
	Backlog *outbox.Backlog
}

// opening finds out where a session starts, and creates the slot if necessary. Package recovery makes
// the plan; opening gathers the facts for it and carries it out.
type opening struct {
	conns *endpoints.Conns
	past  *Past         // of the supervisor, whose goroutine this is
	plan  recovery.Plan // asked for again once this relay holds the slot: only then nobody else changes the facts
	from  Point         // the result

	slot     *heldSlot
	rows     rowRecorder
	backlog  backlogPlan // set by planBacklog
	prepared preparation
}

// Open returns where a session on these connections starts. It holds the slot then. The caller closes the
// backlog, which may be nil.
//
// With backfillAll, a first run also publishes pending rows that have a publication time.
func Open(ctx context.Context, e *endpoints.Conns, past *Past, backfillAll bool) (Point, error) {
	// This comes before the first commit, which may wait for a standby.
	if _, err := endpoints.ReportStandbyNames(ctx, e.DB.SQL, e.Report); err != nil {
		return Point{}, err
	}
	if err := endpoints.ReportReadOnly(ctx, e.DB.SQL, e.Report); err != nil {
		return Point{}, err
	}
	prepared, err := prepare(ctx, e, past, backfillAll)
	if err != nil {
		return Point{}, err
	}
	o := &opening{conns: e, past: past, prepared: prepared, from: Point{Trial: past.Trial, Backlog: prepared.created.backlog}}
	err = o.resume(ctx)
	if err != nil {
		o.from.Backlog.Close()
	}
	return o.from, err
}

// resume starts to read from the slot, and finds out where publishing continues: it matches the messages
// after the checkpoint in the stream with the events after it in the slot. It then records that
// publishing begins, before anything is sent.
func (o *opening) resume(ctx context.Context) (err error) {
	e := o.conns
	from := &o.from
	held, err := takeSlot(ctx, e, o.past, 0, event.Position{})
	if err != nil {
		return err
	}
	o.slot = &heldSlot{conns: e, past: o.past, latest: held}
	o.plan = held.plan
	from.Checkpoint = held.checkpoint
	if !o.past.Streamed {
		o.past.Unclean.Store(!transit.StoppedCleanly(from.Checkpoint))
	}
	// This relay holds the slot now, so an earlier session can't have sent an event that commits after the
	// present end of WAL.
	now, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return err
	}
	if err := o.beginTables(ctx); err != nil {
		return err
	}
	// Only now do the batch's ids have the names of this session's tables.
	if from.Batch, err = e.DB.Store.Batch(ctx); err != nil {
		return err
	}
	if from.Batch.End.Compare(from.Checkpoint.Position) < 0 { // the slot has skipped it, and the checkpoint never moves back
		from.Batch.End = from.Checkpoint.Position
	}
	from.Earlier = window.InTransit{Events: from.Checkpoint.Bound, End: cmp.Or(o.plan.Left, now.WALEnd)}
	if o.rows, err = loadRowRecorder(ctx, e, o.slot.latest.claimed, from.Backlog, o.prepared.reusedIDs); err != nil {
		return err
	}
	if e.Stream.Last > from.Checkpoint.Sequence {
		if err := inspectCheckpointMessage(ctx, e, &from.Checkpoint); err != nil {
			return err
		}
	}
	if err := o.match(ctx, now.WALEnd); err != nil {
		return err
	}
	if !usesAnyStream(e) {
		from.Resending = describeResending(o.plan, *from, e.DB.Tables.Change().Events)
	}
	if transit.FollowsCleanStop(from.Checkpoint, from.Found) {
		e.Client.AllLanded()
	}
	// The steps that can refuse come before those that record the session's settings.
	err = endpoints.InOrder(ctx, o.recordPredecessorsRows, o.preventSecondMarks, o.checkFirstSweep, o.planBacklog,
		o.recordSettings, o.recordFollows, o.recordGaps, func(ctx context.Context) error { return recordFacts(ctx, e) }, o.reopenBacklog)
	if err != nil {
		return err
	}
	o.beginAnyStream()
	from.WAL = o.slot.latest.wal
	from.Confirmed = o.slot.latest.confirmed
	from.RecordedBefore = o.slot.latest.recordedBefore
	from.Checkpoint.Publication = o.slot.latest.checkpoint.Publication
	from.Checkpoint = beginCheckpoint(from.Checkpoint, o.plan.Missed != "", present{
		timeline: e.System.Timeline, streamCreated: e.Stream.Created, publication: now.Publication, confirmed: o.slot.latest.confirmed})
	return e.DB.Store.Begin(ctx, from.Checkpoint)
}

// present has the facts of both servers with which a session begins.
type present struct {
	timeline      int32
	streamCreated time.Time
	publication   string        // its fingerprint
	confirmed     pglogrepl.LSN // by the slot
}

// beginCheckpoint returns the checkpoint with which a session begins to publish. recoversMissed is true if that session publishes
// the rows that the slot may have missed, and so accepts the publication as it is.
func beginCheckpoint(cp record.Checkpoint, recoversMissed bool, now present) record.Checkpoint {
	cp.Timeline = now.timeline
	cp.StreamCreated = now.streamCreated
	cp.Confirmed = max(cp.Confirmed, now.confirmed)
	// A relay that has gone back has more events in the stream after the checkpoint, or on their way there.
	cp.Bound = max(cp.Bound, UnrecordedBound)
	if cp.Publication == "" || recoversMissed {
		cp.Publication = now.publication
	}
	return cp
}
