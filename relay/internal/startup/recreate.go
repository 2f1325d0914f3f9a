package startup

import (
	"context"
	"fmt"
	"slices"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/transit"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/replication"
	"outbox-relay/sink/window"
)

// recreate replaces a lost slot. The messages after the checkpoint are recorded in the rows first;
// the rows that are still pending then are the backlog of the new slot. Each step can be repeated, so a
// crash in between loses nothing and publishes nothing twice.
func (o *opening) recreate(ctx context.Context) error {
	e := o.conns
	if err := o.claim(ctx); err != nil {
		return err
	}
	plan, err := readPlan(ctx, e, o.past) // now nobody else moves the checkpoint
	switch {
	case err != nil:
		return err
	case plan.Action != recovery.Recreate: // another relay has done it meanwhile
		return replication.ErrSlotInUse
	}
	o.plan = plan
	cp := &o.plan.Checkpoint
	e.Report.Log.Warn("recovering missed events from the table", "reason", plan.Missed, "position", cp.Position.String(),
		"loss", "events of outbox_emit, and rows that were inserted and deleted since then are lost, if there were any")
	e.Report.Metrics.Stream.Healed.Inc()
	if err := recordSlotGap(ctx, e, *cp); err != nil {
		return err
	}
	rows, err := loadRowRecorder(ctx, e, o.claimed, nil, o.reusedIDs)
	if err != nil {
		return err
	}
	sentSince := false
	err = rows.recordTail(ctx, cp, func(without []window.Message) (foreign bool, _ error) {
		sentSince = sentSince || slices.ContainsFunc(without, newLineage(o.conns, o.claimed, o.plan).isFromTwin)
		return newLineage(o.conns, o.claimed, o.plan).reportUnmatched(ctx, e, window.Found{Unmatched: without}, true)
	})
	if err != nil {
		return err
	}
	if sentSince || plan.Left != 0 { // a relay may have run after this checkpoint's clean stop, and its messages may still arrive
		*cp = transit.WithoutCleanStop(*cp)
	}
	if plan.DropSlot {
		if err := dropSlot(ctx, o.conns); err != nil {
			return err
		}
	}
	state, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return err
	}
	cp.Publication, cp.Timeline, cp.StreamCreated = state.Publication, e.System.Timeline, e.Stream.Created
	cp.Phase, cp.Position, cp.Confirmed = record.Creating, event.Position{}, 0
	if err := e.DB.Store.Renew(ctx, *cp); err != nil {
		return err
	}
	o.past.Unreadable, o.from.RecordedBefore = nil, event.Position{}
	return o.create(ctx)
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
