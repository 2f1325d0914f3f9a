package startup

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/recovery/restore"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/window"
)

// lineage says how this database relates to the one that wrote the checkpoint. It decides where a message may come from that
// belongs to none of our events.
type lineage struct {
	// This embedded struct has the inputs for package restore. They describe the state at the start of the session.
	restore.Database
	// left is where the server has left the checkpoint's timeline, or 0.
	left pglogrepl.LSN
	// restartedAt is Postgres's start time if HasRestarted is true, and otherwise zero.
	restartedAt time.Time
	// hasMissed is true if events may have bypassed the slot.
	hasMissed bool
	// hasEmitted is true if the application has used outbox_emit, which writes an event to WAL without a row.
	hasEmitted bool
}

func readLineage(ctx context.Context, e *endpoints.Conns, claimed record.Checkpoint, plan recovery.Plan) (lineage, error) {
	now, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return lineage{}, err
	}
	return readLineageAt(ctx, e, claimed, plan, now.WALEnd)
}

// readLineageAt is readLineage for a caller that has already read where WAL ends.
func readLineageAt(ctx context.Context, e *endpoints.Conns, claimed record.Checkpoint, plan recovery.Plan, walEnd pglogrepl.LSN) (lineage, error) {
	recorded, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return lineage{}, err
	}
	server := e.System
	l := lineage{left: plan.Left, hasMissed: plan.Missed != "", hasEmitted: recorded.HasEmitted, Database: restore.Database{
		Origin:            originOf(e, claimed),
		Checkpoint:        claimed,
		IsCopy:            recorded.IsCopied || claimed.SystemID != server.ID,
		IsRestoreRecorded: recorded.Incidents[provenance.PhantomEvents].Last.After(claimed.UpdatedAt),
		Timeline:          server.Timeline,
		Forks:             listForks(server),
		WALEnd:            walEnd,
		ExpectsOthers:     claimed.Others != "" || e.Stream.SharedSubject != "" || recorded.HasRegularPublisher(),
	}}
	if l.hasMissed {
		l.Slot = restore.NotComparable
	}
	if started, err := pgtime.Parse(server.Started); err == nil && !claimed.UpdatedAt.After(started) {
		l.restartedAt = started
		l.HasRestarted = true
	}
	if l.HasRestarted && e.Stream.Last > claimed.Sequence {
		l.WALEndAtRestart = postgres.FindWALEndAtStart(ctx, e.DB.SQL)
	}
	return l, nil
}

// hasFailedOver reports whether the server has left the checkpoint's timeline.
func (l lineage) hasFailedOver() bool { return l.left != 0 }

// mayBeRestored reports whether the database may have lost transactions since the checkpoint, and given their ids to other rows.
func (l lineage) mayBeRestored() bool {
	return l.hasFailedOver() || l.IsCopy || l.HasRestarted
}

// mayBeCopy reports whether this database could be a fresh clone: the server was started or promoted since the checkpoint was
// written, or the slot is new.
func (l lineage) mayBeCopy() bool {
	return l.Checkpoint.Timeline != l.Timeline || l.Checkpoint.Phase == record.Creating || l.HasRestarted
}

// isFromOtherOutbox reports whether a message comes from another outbox.
//
// If the header Outbox-Origin-Id differs from ours, the answer is yes. A commit LSN in the message also points to another
// outbox: the event came from a slot, but not from ours. The LSN is ignored if there could be another explanation, such as a
// cloned database or missed events.
func (l lineage) isFromOtherOutbox(m window.Message) bool {
	return m.Origin != "" && m.Origin != l.Origin || m.Commit != 0 && !l.mayBeCopy() && !l.hasMissed && !l.Checkpoint.Foreign
}

// isFromTwin reports whether the message may come from another copy of this database (a "twin"). Examples are the database from
// which ours was cloned, and the old primary after a failover.
func (l lineage) isFromTwin(m window.Message) bool {
	return m.Timeline != 0 && m.Timeline <= l.Timeline && (m.Origin == "" || m.Origin == l.Origin)
}

// hasFoundPublisher reports whether matching has found messages that no failover or restore of this outbox explains. Those on
// other subjects count only in a work queue, where nothing but a sequence remains of them.
func (l lineage) hasFoundPublisher(found window.Found, change tableset.Change, removesConsumed bool) bool {
	return found.Lost > 0 && !l.explainsLeftOver(found, change) || found.Others.Messages > 0 && removesConsumed ||
		slices.ContainsFunc(found.Unmatched, func(m window.Message) bool { return !l.isFromTwin(m) })
}
