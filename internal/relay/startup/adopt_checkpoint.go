package startup

import (
	"context"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/recovery/adoption"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/replication"
)

// This file has the final actions of an adoption, which share one transaction. Each reads the checkpoint that the previous one has left.

// recordLoss records which messages are lost, for status and verify. It then moves the checkpoint to the stream's end.
func (a *Adoption) recordLoss(ctx context.Context) error {
	survivor, err := a.findLastSurvivor(ctx)
	if err != nil {
		return err
	}
	err = a.note(ctx, func(r *provenance.Record, ctx context.Context) error {
		return r.ResolveAnnouncedLoss(ctx, true, survivor)
	})
	if err != nil {
		return err
	}
	a.isLossAnnounced = false
	return a.continueAtEnd(ctx)
}

// leaveStream records that earlier events went to another stream, so that verify doesn't expect them in this one.
func (a *Adoption) leaveStream(ctx context.Context) error {
	return a.note(ctx, func(r *provenance.Record, ctx context.Context) error {
		return endpoints.InOrder(ctx, r.NoteOtherStreams, r.ForgetAcceptedSequence)
	})
}

func (a *Adoption) renameStream(ctx context.Context) error {
	return a.conns.DB.Store.Rename(ctx, a.conns.Stream.Name, a.conns.Stream.Created)
}

func (a *Adoption) continueAtEnd(ctx context.Context) error {
	return a.conns.DB.Store.ContinueAfter(ctx, a.conns.Stream.Last, a.conns.Stream.Created)
}

// acceptTimeline moves the checkpoint to the server's timeline without comparing the two. Its position stays valid: the server
// has the checkpoint, and so all transactions that committed before it was written.
func (a *Adoption) acceptTimeline(ctx context.Context) error {
	cp, err := a.conns.DB.Store.Read(ctx)
	if err != nil {
		return err
	}
	cp.Timeline = a.conns.System.Timeline
	return a.conns.DB.Store.Begin(ctx, cp)
}

// skipMissedRows writes the checkpoint that a start would have after publishing the missed rows from the table.
func (a *Adoption) skipMissedRows(ctx context.Context) error {
	e := a.conns
	f, err := ReadFacts(ctx, e, new(Past))
	if err != nil {
		return err
	}
	if err := AddPublication(ctx, e, &f); err != nil {
		return err
	}
	f.Outbox.Keep = a.Facts.Outbox.Keep
	plan, state, refusal := judgeSlot(f, false)
	if state != adoption.SlotMissedRows {
		return refusal
	}
	if hasSkippedWAL(plan.Confirmed, *f.Checkpoint) {
		if err := a.recordSlotGap(ctx); err != nil {
			return err
		}
	}
	cp := plan.Checkpoint
	cp.Phase = record.Streaming
	cp.Publication = f.Publication
	cp.Confirmed = max(cp.Confirmed, plan.Confirmed)
	// The plan sets Foreign in case the missed rows were already published. After a clean stop, none was.
	cp.Foreign = f.Checkpoint.Foreign || cp.Foreign && !recovery.StoppedCleanly(cp)
	return e.DB.Store.Begin(ctx, cp)
}

// recordSlotGap records that no relay will read the WAL since the old checkpoint.
func (a *Adoption) recordSlotGap(ctx context.Context) error {
	return recordSlotGap(ctx, a.conns, *a.Facts.Checkpoint)
}

// newCheckpoint returns a checkpoint at the stream's end, for a slot that nobody has read yet.
func (a *Adoption) newCheckpoint() record.Checkpoint {
	e := a.conns
	return record.Checkpoint{Phase: record.Creating, SystemID: e.System.ID, Timeline: e.System.Timeline,
		Stream: e.Stream.Name, StreamCreated: e.Stream.Created, Sequence: e.Stream.Last}
}

// withoutBackfill returns the checkpoint at the slot's beginning, so that the next start publishes no older row.
func (a *Adoption) withoutBackfill(ctx context.Context, cp record.Checkpoint) (record.Checkpoint, error) {
	slot, err := replication.ReadSlot(ctx, a.conns.DB.SQL, a.conns.DB.Table.Slot)
	cp.Phase = record.Streaming
	cp.Position.Commit = slot.Confirmed
	cp.Confirmed = slot.Confirmed
	return cp, err
}

// orderBackfill writes a checkpoint that makes the next start create the slot and backfill. That start then has the snapshot that
// the new slot exports.
func (a *Adoption) orderBackfill(ctx context.Context) error {
	if err := a.recordSlotGap(ctx); err != nil {
		return err
	}
	if err := a.note(ctx, func(r *provenance.Record, ctx context.Context) error { return r.NoteBackfillOrdered(ctx, true) }); err != nil {
		return err
	}
	return a.renew(ctx, a.newCheckpoint())
}

// beginAtSlot writes the checkpoint of a slot that this command has created, and records that older rows stay unpublished.
func (a *Adoption) beginAtSlot(ctx context.Context) error {
	db := a.conns.DB
	cp, err := a.withoutBackfill(ctx, a.newCheckpoint())
	if err != nil {
		return err
	}
	// If the relay has several tables and this command is configured with only one, don't store the publication's
	// fingerprint. The relay would compute a different fingerprint, and the mismatch would trigger a backfill.
	if a.conns.Config.Table.Several() || db.Tables.Recorded() == nil {
		cp.Publication = a.publication
	}
	if a.Facts.Checkpoint == nil {
		err = a.createCheckpoint(ctx, cp)
	} else {
		err = a.recordSlotGap(ctx)
	}
	if err != nil {
		return err
	}
	if err := provenance.NoteLeftOut(ctx, db.SQL, db.Table, true); err != nil {
		return err
	}
	return a.renew(ctx, cp)
}

func (a *Adoption) createCheckpoint(ctx context.Context, cp record.Checkpoint) error {
	store := a.conns.DB.Store
	if err := store.Create(ctx, cp); err != nil {
		return err
	}
	if _, err := store.Claim(ctx); err != nil {
		return err
	}
	err := a.note(ctx, func(r *provenance.Record, ctx context.Context) error {
		return r.NoteAdopted(ctx, provenance.Adopted{AwaitsStart: true})
	})
	if err != nil {
		return err
	}
	return a.recordMissed(ctx)
}

// renewCheckpoint writes the checkpoint of this Postgres cluster. The next start then publishes the pending rows, except with
// OUTBOX_AFTER_PUBLISH=keep or OUTBOX_BACKFILL=false.
func (a *Adoption) renewCheckpoint(ctx context.Context) error {
	e := a.conns
	cp, err := e.DB.Store.Read(ctx)
	if err != nil {
		return err
	}
	if cp, err = checkpointForNewSlot(ctx, e, cp); err != nil {
		return err
	}
	cp.SystemID = e.System.ID
	if !usesAnyStream(e) && cp.Sequence < e.Stream.Last {
		cp.Sequence = e.Stream.Last
		cp.MessageID = ""
	}
	if a.Facts.Outbox.Keep {
		if cp, err = a.withoutBackfill(ctx, cp); err != nil {
			return err
		}
	}
	// awaitSilence has waited for the previous relay's last messages to arrive.
	return a.renew(ctx, recovery.AfterCleanStop(cp))
}

// renew replaces the checkpoint. The database may come from a backup, and so may its list of recent messages.
func (a *Adoption) renew(ctx context.Context, cp record.Checkpoint) error {
	store := a.conns.DB.Store
	if err := store.NoteRestored(ctx); err != nil {
		return err
	}
	return store.Renew(ctx, cp)
}
