package startup

import (
	"context"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/relay/endpoints"
)

// recordSlotGap records that events may be lost, because some WAL after this checkpoint will never be read. Call it before
// replacing the slot or the checkpoint. Afterwards, the gap can no longer be detected.
func recordSlotGap(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint) error {
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	return facts.NoteSlotGap(ctx, cp)
}

// recordGapAhead records that events may be lost, because the slot's WAL becomes unreadable further ahead. The session will
// still publish the outbox_emit events in the readable part.
//
// Call it before publishing anything. The loss is dated from the checkpoint's last update, and publishing would move that time
// past the lost events.
func recordGapAhead(ctx context.Context, e *endpoints.Conns, claimed record.Checkpoint) error {
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	if err := facts.NoteEmitted(ctx); err != nil {
		return err
	}
	return recordSlotGap(ctx, e, claimed)
}

// hasSkippedWAL reports whether somebody else has advanced or recreated the slot.
func hasSkippedWAL(slot pglogrepl.LSN, cp record.Checkpoint) bool {
	return cp.Phase != record.Creating && slot > cp.Confirmed
}

// recordGaps checks whether events may have been lost, and records any loss for the status and verify commands. The check needs
// the previous session's checkpoint, so it must run before this session writes a new one.
func recordGaps(ctx context.Context, e *endpoints.Conns, held hold) error {
	if hasSkippedWAL(held.plan.Confirmed, held.claimed) {
		if err := recordSlotGap(ctx, e, held.claimed); err != nil {
			return err
		}
	}
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	if err := facts.NoteStandstill(ctx, held.claimed); err != nil {
		return err
	}
	if facts.HasOrderedBackfill() && held.claimed.Phase == record.Creating && !e.Config.Backfill {
		if err := facts.NoteMissed(ctx); err != nil {
			return err
		}
	}
	isReplaced := !e.Stream.Created.Equal(held.claimed.StreamCreated) && e.Stream.First > held.claimed.Sequence
	return facts.ResolveAnnouncedLoss(ctx, isReplaced, 0)
}
