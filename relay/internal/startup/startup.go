// Package startup finds out where a session starts. It gathers the facts, carries out the plan of package recovery,
// and matches the stream with the slot. An adoption changes the same facts by hand.
package startup

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/rowread"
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
	a, err := acquire(ctx, e, o.past)
	if err != nil {
		return err
	}
	m, err := match(ctx, e, o.prepared, a)
	if err != nil {
		return err
	}
	o.slot = a.slot
	o.plan = a.plan
	*from = Point{Checkpoint: m.checkpoint, Batch: a.batch, Found: m.found, Unmatched: m.unmatched, Earlier: a.earlier, Newcomer: m.isNewcomer,
		HasRegularPublisher: m.hasRegularPublisher, TakesOver: m.takesOver, Trial: from.Trial, Resending: m.resending, Facts: m.facts, Backlog: from.Backlog}
	// The steps that can refuse come before those that record the session's settings.
	err = endpoints.InOrder(ctx, o.checkFirstSweep, o.planBacklog,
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
		timeline: e.System.Timeline, streamCreated: e.Stream.Created, publication: a.publication, confirmed: o.slot.latest.confirmed})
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
