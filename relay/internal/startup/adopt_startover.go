package startup

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// StartOver plans the steps of `adopt --start-over`, which replaces the slot with a new one. An operator uses this if the slot
// is lost, can't be read, or has no checkpoint.
func (a *Adoption) StartOver(ctx context.Context, f recovery.Facts) (steps []change, _ error) {
	slot, err := replication.FindSlot(ctx, a.conns.DB.SQL, f.Outbox.Slot)
	if err != nil || slot == nil && f.Checkpoint == nil {
		return nil, err
	}
	if slot != nil {
		steps = append(steps, a.dropSlot(slot))
	}
	f.Outbox.Backfill = f.Outbox.Backfill || a.followsRows()
	if f.Checkpoint == nil {
		last, err := a.planWithoutCheckpoint(ctx, f)
		return append(steps, last), err
	}
	if err := a.checkStreamKept(ctx, f); err != nil {
		return nil, err
	}
	if f.Outbox.Unmarked() != "" {
		steps = append(steps, a.recordMissed())
	}
	if !f.Outbox.Backfill {
		return append(steps, a.beginWithoutOldRows(f.Checkpoint)), nil
	}
	return append(steps, change{a.describeNextStart(f.Outbox), func(ctx context.Context) error { return a.orderBackfill(ctx, *f.Checkpoint) }}), nil
}

func (a *Adoption) dropSlot(slot *replication.Slot) change {
	text := fmt.Sprintf("drop slot %s with %d bytes of unread WAL: its events of outbox_emit and of deleted rows are LOST FOR GOOD, "+
		"and so is all that another program has yet to read from it", slot.Name, slot.Lag())
	return change{text, func(ctx context.Context) error {
		_, err := a.conns.DB.SQL.Exec(ctx, `select pg_catalog.pg_drop_replication_slot($1)`, slot.Name)
		return fault.Wrap(err, "drop slot %s", slot.Name)
	}}
}

// followsRows reports whether the last or the next relay has OUTBOX_FOLLOW=rows. Such a relay publishes every pending row, even
// if the operator has set OUTBOX_BACKFILL=false.
func (a *Adoption) followsRows() bool {
	return a.conns.Config.Table.Columns.FollowsRows || a.conns.DB.Tables.HasFollowedRows()
}

func (a *Adoption) describeNextStart(o recovery.Outbox) string {
	const start = "let the next start create a new slot: "
	switch {
	case a.followsRows():
		return start + "with OUTBOX_FOLLOW=rows, it publishes every pending row, even if the stream has it already"
	case !o.Backfill:
		return start + "the rows that are pending then stay unpublished until you replay them, if OUTBOX_BACKFILL stays false"
	case o.Keep:
		return start + "it publishes ALL ROWS AGAIN, unless you set OUTBOX_BACKFILL=false"
	}
	return start + "it publishes every pending row, even if the stream has it already, unless you set OUTBOX_BACKFILL=false"
}

// planWithoutCheckpoint returns the last step of `adopt --start-over` for a slot that has no checkpoint.
//
// If a backfill is wanted or the stream doesn't exist, the step does nothing, and the relay later starts as if for the first
// time. A missing stream is not created here, since the configured name could be a mistake.
func (a *Adoption) planWithoutCheckpoint(ctx context.Context, f recovery.Facts) (_ change, err error) {
	e := a.conns
	firstStart := change{a.describeNextStart(f.Outbox), func(context.Context) error { return nil }}
	if f.Outbox.Backfill {
		return firstStart, nil
	}
	stream := e.Config.Sink(e.System).Stream
	stream.Create = false
	e.Stream, err = e.Client.OpenStream(ctx, stream)
	switch {
	case errors.Is(err, sink.ErrNoStream):
		return firstStart, nil
	case err != nil:
		return change{}, err
	}
	return a.beginWithoutOldRows(nil), CheckStreamUnused(ctx, e, e.Stream)
}

// newCheckpoint returns a checkpoint at the stream's end, for a slot that doesn't exist yet.
func (a *Adoption) newCheckpoint() record.Checkpoint {
	e := a.conns
	return record.Checkpoint{Phase: record.Creating, SystemID: e.System.ID, Timeline: e.System.Timeline,
		Stream: e.Stream.Name, StreamCreated: e.Stream.Created, Sequence: e.Stream.Last}
}

// orderBackfill writes a checkpoint that makes the relay's next start create the slot and backfill. This command can't create
// the slot itself: a backfill uses the snapshot that a new slot exports, and that snapshot would end with this command's
// connection.
func (a *Adoption) orderBackfill(ctx context.Context, old record.Checkpoint) error {
	db := a.conns.DB
	if err := recordSlotGap(ctx, a.conns, old); err != nil {
		return err
	}
	facts, err := provenance.Read(ctx, db.SQL, db.Table)
	if err != nil {
		return err
	}
	if err := facts.NoteBackfillOrdered(ctx); err != nil {
		return err
	}
	return db.Store.Renew(ctx, a.newCheckpoint())
}

// beginWithoutOldRows returns a step that creates a new slot and checkpoint, and leaves existing rows unpublished. The slot is
// created first, so that a crash can't leave the new checkpoint without a slot. The argument is the previous checkpoint, or
// nil.
func (a *Adoption) beginWithoutOldRows(old *record.Checkpoint) change {
	const text = "create a new slot: the rows that are pending now stay unpublished until you replay them, whatever OUTBOX_BACKFILL is later"
	return change{text, func(ctx context.Context) error {
		state, err := a.conns.DB.Table.State(ctx, a.conns.DB.SQL)
		if err != nil {
			return err
		}
		created, err := createSlot(ctx, a.conns)
		if err != nil {
			return err
		}
		cp := a.newCheckpoint()
		cp.Phase = record.Streaming
		cp.Position = event.Position{Commit: created.Point}
		cp.Confirmed = created.Point
		// If the relay has several tables and this command is configured with only one, don't store the publication's
		// fingerprint. The relay would compute a different fingerprint, and the mismatch would trigger a backfill.
		if a.conns.Config.Table.Several() || a.conns.DB.Tables.Recorded() == nil {
			cp.Publication = state.Publication
		}
		return pgx.BeginFunc(ctx, a.conns.DB.SQL, func(pgx.Tx) error { return a.replaceCheckpoint(ctx, old, cp) })
	}}
}

// replaceCheckpoint writes the checkpoint of a new slot, and records that rows from before that slot stay unpublished. The
// argument "old" is the previous checkpoint, or nil.
func (a *Adoption) replaceCheckpoint(ctx context.Context, old *record.Checkpoint, cp record.Checkpoint) error {
	db := a.conns.DB
	if old == nil {
		if err := db.Store.Create(ctx, cp); err != nil {
			return err
		}
		if _, err := db.Store.Claim(ctx); err != nil {
			return err
		}
		if err := a.recordMissed().do(ctx); err != nil {
			return err
		}
	} else if err := recordSlotGap(ctx, a.conns, *old); err != nil {
		return err
	}
	if err := provenance.NoteLeftOut(ctx, db.SQL, db.Table, true); err != nil {
		return err
	}
	return db.Store.Renew(ctx, cp)
}
