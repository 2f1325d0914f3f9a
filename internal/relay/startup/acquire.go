package startup

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/window"
)

// acquisition is the result of acquire: the slot, and the state in which earlier sessions have left the work.
type acquisition struct {
	slot *heldSlot
	// plan and checkpoint are from the first time that the slot was taken. They are never updated: matching.checkpoint has
	// the newer Foreign and Others, and slot.latest the newer Publication.
	plan       recovery.Plan
	checkpoint record.Checkpoint
	lineage    lineage
	// batch has the rows that an earlier session began to publish from the table, if any.
	batch record.TableBatch
	// holds says which aggregates have parked events.
	holds record.Holds
	// loss has the lost messages whose refill hasn't begun yet, and refill those of one that has.
	loss   loss
	refill openRefill
	// earlier says which of the next events earlier sessions may have sent.
	earlier window.InTransit
	// walEnd is where WAL ended once the slot was ours. No earlier session can have sent an event that commits after it.
	walEnd pglogrepl.LSN
	// publication is the publication's fingerprint at that time.
	publication string
}

// acquire takes the slot, claims the checkpoint, looks for lost messages, and records which tables the session publishes.
func acquire(ctx context.Context, e *endpoints.Conns, past *Past, p preparation) (acquisition, error) {
	held, err := takeSlot(ctx, e, past, 0, event.Position{})
	if err != nil {
		return acquisition{}, err
	}
	// Matching stops at held.stream.Last, so the session must begin there, even if a lookahead takes the slot again.
	// The session's sender then finds the messages that have arrived since.
	e.Stream = held.stream
	if !past.Streamed {
		past.Unclean.Store(!recovery.StoppedCleanly(held.checkpoint))
	}
	loss, err := findLoss(ctx, e, past, held.plan, held.checkpoint, p.inspections)
	if err != nil {
		return acquisition{}, err
	}
	now, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return acquisition{}, err
	}
	if err := beginTables(ctx, e, past, held); err != nil {
		return acquisition{}, err
	}
	// Only now do the batch's ids have the names of this session's tables.
	batch, err := e.DB.Store.Batch(ctx)
	if err != nil {
		return acquisition{}, err
	}
	if batch.End.Compare(held.checkpoint.Position) < 0 { // the slot has skipped it, and the checkpoint never moves back
		batch.End = held.checkpoint.Position
	}
	// The slot delivers no event that has committed before its confirmed LSN.
	delivered := slices.MaxFunc([]event.Position{held.checkpoint.Position, {Commit: held.plan.Confirmed}}, event.Position.Compare)
	holds, err := readHolds(ctx, e, delivered)
	if err != nil {
		return acquisition{}, err
	}
	refill, err := readOpenRefill(ctx, e, held.checkpoint)
	if err != nil {
		return acquisition{}, err
	}
	lineage, err := readLineageAt(ctx, e, held.claimed, held.plan, now.WALEnd)
	if err != nil {
		return acquisition{}, err
	}
	return acquisition{
		lineage:     lineage,
		slot:        &heldSlot{conns: e, past: past, latest: held},
		plan:        held.plan,
		checkpoint:  held.checkpoint,
		batch:       batch,
		holds:       holds,
		loss:        loss,
		refill:      refill,
		earlier:     window.InTransit{Events: held.checkpoint.Bound, End: cmp.Or(held.plan.Left, now.WALEnd)},
		walEnd:      now.WALEnd,
		publication: now.Publication,
	}, nil
}

// readHolds returns the holds for a session that begins after a position. The first session after an upgrade flags their followers.
func readHolds(ctx context.Context, e *endpoints.Conns, after event.Position) (record.Holds, error) {
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return record.Holds{}, err
	}
	if !facts.FlagsFollowers {
		if err := e.DB.Store.FlagFollowers(ctx); err != nil {
			return record.Holds{}, err
		}
		if err := facts.NoteFollowersFlagged(ctx); err != nil {
			return record.Holds{}, err
		}
	}
	return e.DB.Store.ReadHolds(ctx, after)
}
