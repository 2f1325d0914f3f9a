package startup

import (
	"context"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/relay/internal/endpoints"
)

// recordSlotGap records that nobody will read some WAL after this checkpoint. It comes before the step that removes the evidence.
func recordSlotGap(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint) error {
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	return facts.NoteSlotGap(ctx, cp.UpdatedAt)
}

// recordGapAhead is for a slot that has emitted events and then can't be read. The session that publishes them writes the checkpoint,
// whose time would then be later than the lost events.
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

// recordGaps records the losses that the checkpoint no longer shows once this session has begun.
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
