package startup

import (
	"context"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/relay/internal/endpoints"
)

// recordSlotGap records that some WAL after this checkpoint will never be read, so events may be lost. Call it before replacing
// the slot or the checkpoint, after which nothing shows the gap.
func recordSlotGap(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint) error {
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	return facts.NoteSlotGap(ctx, cp.UpdatedAt)
}

// recordGapAhead records that events may be lost, because a later part of the slot's WAL can't be read. It is called when the
// readable part still has events from outbox_emit, which the session will publish first.
//
// The gap must be recorded before they are published, since its start is taken from the checkpoint's update time. Publishing
// updates the checkpoint, and the gap would then seem to start after the lost events.
func (o *opening) recordGapAhead(ctx context.Context) error {
	facts, err := provenance.Read(ctx, o.conns.DB.SQL, o.conns.DB.Table)
	if err != nil {
		return err
	}
	if err := facts.NoteEmitted(ctx); err != nil {
		return err
	}
	return recordSlotGap(ctx, o.conns, o.claimed)
}

// hasSkippedWAL reports whether somebody else has advanced or recreated the slot.
func hasSkippedWAL(slot pglogrepl.LSN, cp record.Checkpoint) bool {
	return cp.Phase != record.Creating && slot > cp.Confirmed
}

// recordGaps records that events may have been lost, for the status and verify commands. It detects that from the old
// checkpoint, so it must run before this session overwrites the checkpoint.
func (o *opening) recordGaps(ctx context.Context) error {
	e := o.conns
	if hasSkippedWAL(o.from.Confirmed, o.claimed) {
		if err := recordSlotGap(ctx, e, o.claimed); err != nil {
			return err
		}
	}
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	if facts.IsBackfillOrdered && o.claimed.Phase == record.Creating && !e.Config.Backfill {
		if err := facts.NoteMissed(ctx); err != nil {
			return err
		}
	}
	isReplaced := !e.Stream.Created.Equal(o.claimed.StreamCreated) && e.Stream.First > o.claimed.Sequence
	return facts.ResolveAnnouncedLoss(ctx, isReplaced, 0)
}
