package startup

import (
	"context"
	"fmt"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/replication"
)

// retireLostSlot prepares the replacement of a lost slot. It marks the rows of the messages after the checkpoint, drops the slot,
// and resets the checkpoint. The rows that are still pending then are the backlog of the new slot. Each step can be repeated, so a
// crash in between loses nothing and publishes nothing twice.
func retireLostSlot(ctx context.Context, e *endpoints.Conns, past *Past, p preparation) error {
	claimed, err := claimCheckpoint(ctx, e, past)
	if err != nil {
		return err
	}
	plan, stream, err := readPlan(ctx, e, past) // now nobody else moves the checkpoint
	switch {
	case err != nil:
		return err
	case plan.Action != recovery.Recreate: // another relay has done it meanwhile
		return replication.ErrSlotInUse
	}
	e.Stream = stream
	if plan.Rewind != nil {
		_, err := findLoss(ctx, e, past, plan, claimed, p.inspections)
		return err
	}
	e.Report.Log.Warn("recovering missed events from the table", "reason", plan.Missed, "position", plan.Checkpoint.Position.String(),
		"loss", "events of outbox_emit, and rows that were inserted and deleted since then are lost, if there were any")
	e.Report.Metrics.Stream.Healed.Inc()
	if err := recordSlotGap(ctx, e, plan.Checkpoint); err != nil {
		return err
	}
	if err := p.inspections.inspect(ctx, e, plan.Checkpoint); err != nil {
		return err
	}
	rows, err := loadRowRecorder(ctx, e, claimed, nil, p.reusedIDs)
	if err != nil {
		return err
	}
	lineage, err := readLineage(ctx, e, claimed, plan)
	if err != nil {
		return err
	}
	// A restart without the slot can be the only sign of a restore.
	if lineage.mayBeRestored() {
		if err := e.DB.Store.NoteRestored(ctx); err != nil {
			return err
		}
	}
	cp, err := rows.recordTail(ctx, plan.Checkpoint, lineage)
	if err != nil {
		return err
	}
	if plan.DropSlot {
		if err := dropSlot(ctx, e); err != nil {
			return err
		}
	}
	renewed, err := checkpointForNewSlot(ctx, e, cp)
	if err != nil {
		return err
	}
	if err := e.DB.Store.Renew(ctx, renewed); err != nil {
		return err
	}
	past.Unreadable = nil
	return nil
}

// checkpointForNewSlot returns a copy of cp for a slot that nobody has read yet. The copy has no position in WAL, names the
// current publication and timeline, and keeps the stream's sequence. The caller must store it.
func checkpointForNewSlot(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint) (record.Checkpoint, error) {
	state, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return record.Checkpoint{}, err
	}
	cp.Publication = state.Publication
	cp.Timeline = e.System.Timeline
	cp.StreamCreated = e.Stream.Created
	cp.Phase = record.Creating
	cp.Position = event.Position{}
	cp.Confirmed = 0
	return cp, nil
}

// dropSlot drops the lost slot. If another relay uses it, the error is ErrSlotInUse, and this one stands
// by.
func dropSlot(ctx context.Context, e *endpoints.Conns) error {
	dropped, err := e.DB.Store.DropSlot(ctx)
	if err == nil && !dropped {
		err = replication.ErrSlotInUse
	}
	if err != nil {
		return fmt.Errorf("drop the lost slot %s: %w", e.DB.Table.Slot, err)
	}
	return nil
}
