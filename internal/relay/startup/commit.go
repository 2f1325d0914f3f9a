package startup

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/relay/endpoints"
)

// commit records the session's settings and known losses, and returns where the session starts. Its last write is the checkpoint,
// which then says that events may be sent.
func commit(ctx context.Context, e *endpoints.Conns, p preparation, a acquisition, m matching, d decision) (Point, error) {
	if err := recordSettings(ctx, e, d); err != nil {
		return Point{}, err
	}
	changes, err := recordFollows(ctx, e.DB)
	if err != nil {
		return Point{}, err
	}
	if err := recordGaps(ctx, e, a.slot.latest); err != nil {
		return Point{}, err
	}
	source, err := recordSource(ctx, e, p.source)
	if err != nil {
		return Point{}, err
	}
	if err := recordFacts(ctx, e); err != nil {
		return Point{}, err
	}
	if e.Identity, err = readIdentity(ctx, e); err != nil {
		return Point{}, err
	}
	backlog, err := beginBackfill(ctx, e, a, p.created, d.backlog)
	if err != nil {
		return Point{}, err
	}
	cp, err := recordSessionStart(ctx, e, a, m.checkpoint)
	if err != nil {
		backlog.rows.Close()
		return Point{}, err
	}
	return Point{
		WAL:                 a.slot.latest.wal,
		Confirmed:           a.slot.latest.plan.Confirmed,
		RecordedBefore:      a.slot.latest.recordedBefore,
		Trial:               a.slot.past.Trial,
		Batch:               a.batch,
		Holds:               a.holds,
		Earlier:             a.earlier,
		Found:               m.found,
		Unmatched:           m.redeliverable,
		Newcomer:            m.isNewcomer,
		HasRegularPublisher: m.hasRegularPublisher,
		TakesOver:           m.takesOver,
		Resending:           m.resending,
		MayReuseSequences:   mayReuseSequences(e, a, m),
		Facts:               m.facts,
		FirstReading:        a.loss.finishedReading(),
		Replacements:        m.replacements,
		OnlyRecords:         !a.loss.isEmpty() || m.postponesRefill,
		PostponesRefill:     m.postponesRefill,
		InspectionTime:      p.inspections.spent,
		Checkpoint:          cp,
		Source:              source,
		BackfillAfter:       backlog.after,
		Changes:             changes,
		Backlog:             backlog.rows,
	}, nil
}

// recordSessionStart writes and returns the checkpoint with which the session begins.
func recordSessionStart(ctx context.Context, e *endpoints.Conns, a acquisition, cp record.Checkpoint) (record.Checkpoint, error) {
	if usesAnyStream(e) {
		cp = beginAnyStream(e, a, cp)
	}
	// Keep the fingerprint that was accepted last: a joining table or migrate can change it without losing events.
	cp.Publication = a.slot.latest.checkpoint.Publication
	cp = beginCheckpoint(cp, a.plan.Missed != "", present{
		timeline: e.System.Timeline, streamCreated: e.Stream.Created, publication: a.publication, confirmed: a.slot.latest.plan.Confirmed})
	return cp, e.DB.Store.Begin(ctx, cp)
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
