package startup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

// ReadFacts reads the checkpoint, the slot and the timeline. recovery.Decide uses them to plan the start.
//
// The order of the reads matters, because another relay may be starting for the first time. That relay writes a checkpoint,
// creates the slot, and then updates the checkpoint.
//
// ReadFacts reads the checkpoint before the slot, because an updated checkpoint without a slot would look like a lost slot. It
// reads the checkpoint again after finding a slot, because a slot without a checkpoint would look like another program's slot.
func ReadFacts(ctx context.Context, e *endpoints.Conns, past *Past) (recovery.Facts, error) {
	f := recovery.Facts{Outbox: e.Outbox(), Replicated: past.Replicated, LastSent: past.LastSent,
		Server: recovery.Server{SystemID: e.System.ID, Timeline: e.System.Timeline}}
	var err error
	if f.Checkpoint, err = readCheckpoint(ctx, e); err != nil {
		return f, err
	}
	slot, err := replication.ReadSlot(ctx, e.DB.SQL, e.DB.Table.Slot)
	switch {
	case err == nil:
		f.Slot = &recovery.Slot{Confirmed: slot.Confirmed}
		switch {
		case slot.Lost():
			f.Slot.Lost = fmt.Sprintf("slot %s is invalidated (wal_status = lost): %s", slot.Name, replication.Why(slot.Invalidation))
		case past.Unreadable.IsSameSlot(slot.Confirmed):
			f.Slot.Lost = past.Unreadable.Why
		}
		if f.Checkpoint, err = readCheckpoint(ctx, e); err != nil {
			return f, err
		}
	case !errors.Is(err, replication.ErrNoSlot):
		return f, err
	}
	// Changing OUTBOX_STREAM_MODE from "any" to "own" requires a clean stop of the previous relay. While the slot is active,
	// that relay is still running, so it is too early to check.
	if f.Checkpoint != nil && !slot.Active {
		if err := checkMode(*f.Checkpoint, usesAnyStream(e), past.isCleared(e)); err != nil {
			return f, err
		}
	}
	// The timelines of another cluster say nothing here.
	if cp := f.Checkpoint; cp != nil && cp.Timeline < f.Server.Timeline && cp.SystemID == f.Server.SystemID {
		f.Server.Left, err = findSwitchPoint(e.System, cp.Timeline)
		return f, err
	}
	return f, nil
}

// readCheckpoint returns the checkpoint, or nil if there is none.
func readCheckpoint(ctx context.Context, e *endpoints.Conns) (*record.Checkpoint, error) {
	cp, err := e.DB.Store.Read(ctx)
	switch {
	case errors.Is(err, checkpoint.ErrNone):
		return nil, nil
	case err != nil:
		return nil, err
	}
	return &cp, nil
}

// AddPublication adds the publication's fingerprint to the facts. If the fingerprint has changed since the checkpoint,
// AddPublication also validates the table and the publication. The operator then gets a specific error if either is broken.
//
// The fingerprint also changes if an additional table joins or leaves. The slot has missed nothing by that, so the checkpoint in
// the facts then gets the new one.
func AddPublication(ctx context.Context, e *endpoints.Conns, f *recovery.Facts) error {
	db := e.DB
	state, err := db.Table.State(ctx, db.SQL)
	if err != nil {
		return err
	}
	f.Publication = state.Publication
	if cp := f.Checkpoint; cp == nil || cp.Publication == "" || cp.Publication == state.Publication {
		return nil
	}
	if err := cmp.Or(db.Table.CheckFirst(f.Checkpoint.Publication), db.CheckSchema(ctx)); err != nil {
		return err
	}
	isIntact, err := tableset.HasKeptMemberships(ctx, db.SQL, db.Table, state.Publication)
	if isIntact {
		accepted := *f.Checkpoint
		accepted.Publication = state.Publication
		f.Checkpoint = &accepted
	}
	return err
}

// AddStream sets f.Stream to the stream's current state. That includes the stream's last sequence, and the id of the message at
// the checkpoint's sequence. If the stream has lost messages, AddStream also finds out whether the slot or the rows can
// replace them.
//
// It returns the state from which it has taken these facts.
func AddStream(ctx context.Context, e *endpoints.Conns, f *recovery.Facts) (sink.Stream, error) {
	cp := f.Checkpoint
	stream, err := e.OpenStream(ctx, cp)
	if err != nil || cp == nil {
		return stream, err
	}
	// With OUTBOX_STREAM_MODE=any, there is no single stream to compare with the checkpoint. Make up a stream state that passes
	// the comparison.
	if cp.Stream == route.AnyStream || usesAnyStream(e) {
		f.Stream = &recovery.Stream{Created: cp.StreamCreated, Last: cp.Sequence, Gone: true}
		return stream, nil
	}
	if stream, err = awaitSequence(ctx, e, stream, cp); err != nil {
		return stream, err
	}
	s := &recovery.Stream{Created: stream.Created, Begin: stream.Begin, Last: stream.Last}
	f.Stream = s
	if cp.MessageID != "" && cp.Sequence > 0 && cp.Sequence <= s.Last {
		id, err := e.Client.MessageID(ctx, stream.Name, cp.Sequence)
		s.ID = id
		s.Gone = sink.Gone(err)
		if err != nil && !s.Gone {
			return stream, err
		}
	}
	if f.Forgotten() == "" {
		return stream, nil
	}
	if s.Older, err = newestVerifiedCheckpoint(ctx, e, stream); err != nil {
		return stream, err
	}
	s.Rewind, err = findRewind(ctx, e, stream, *cp)
	return stream, err
}

// awaitSequence gives a replicated stream about 10 s to reach the checkpoint's sequence. A newly elected leader can be behind
// for a moment, which would look as if the stream had lost messages.
//
// The loop counts attempts instead of using a deadline. If this process were frozen for a while, a deadline could pass without
// the stream being read again.
func awaitSequence(ctx context.Context, e *endpoints.Conns, stream sink.Stream, cp *record.Checkpoint) (latest sink.Stream, err error) {
	for attempt := 0; stream.Last < cp.Sequence && stream.Replicated && attempt < 40; attempt++ {
		if err := wait.For(ctx, 250*time.Millisecond); err != nil {
			return stream, err
		}
		if stream, err = e.OpenStream(ctx, cp); err != nil {
			return stream, err
		}
	}
	return stream, nil
}

// newestVerifiedCheckpoint searches the saved older checkpoints, and returns the newest one that agrees with the stream, or
// nil. A checkpoint agrees if the message at its sequence has the expected id. A checkpoint at sequence 0 always agrees.
func newestVerifiedCheckpoint(ctx context.Context, e *endpoints.Conns, stream sink.Stream) (*record.Older, error) {
	kept, err := e.DB.Store.Older(ctx)
	if err != nil {
		return nil, err
	}
	for _, k := range kept {
		switch {
		case k.Sequence > stream.Last:
			continue
		case k.Sequence == 0:
			// The stream was still empty at this checkpoint, so there is no message to compare.
			return &k, nil
		}
		id, err := e.Client.MessageID(ctx, stream.Name, k.Sequence)
		switch {
		case err == nil && id == k.MessageID:
			return &k, nil
		case err != nil && !sink.Gone(err):
			return nil, err
		}
	}
	return nil, nil
}

// readPlan reads the state of Postgres and NATS, and returns the plan for starting, with the stream's state on which it rests.
// Another relay can make the plan stale, so a session reads the plan again once it holds the slot.
func readPlan(ctx context.Context, e *endpoints.Conns, past *Past) (recovery.Plan, sink.Stream, error) {
	var stream sink.Stream
	f, err := ReadFacts(ctx, e, past)
	if err == nil {
		err = AddPublication(ctx, e, &f)
	}
	if err == nil {
		stream, err = AddStream(ctx, e, &f)
	}
	if err != nil {
		return recovery.Plan{}, stream, err
	}
	plan, err := recovery.Decide(f)
	if err != nil && f.Forgotten() != "" && hasCheckpointMoved(ctx, e, *f.Checkpoint) {
		return readPlan(ctx, e, past)
	}
	if e.Config.Backfill && e.DB.Tables.NeedsBackfill() {
		plan = addBackfill(plan)
	}
	return plan, stream, err
}

// hasCheckpointMoved reports whether another relay has given the checkpoint another message since it was read. If that relay refills the
// stream, the earlier reading no longer fits the stream, although nothing is wrong. After an error, the result is true, so that the
// next reading reports it.
func hasCheckpointMoved(ctx context.Context, e *endpoints.Conns, was record.Checkpoint) bool {
	now, err := e.DB.Store.Read(ctx)
	return err != nil || now.Sequence != was.Sequence || now.MessageID != was.MessageID
}

// addBackfill returns the plan for a start that must publish rows of a table that has joined, or that can be used again. These
// rows take the places of events that an earlier session may have sent.
func addBackfill(plan recovery.Plan) recovery.Plan {
	if plan.Action != recovery.Resume {
		return plan
	}
	plan.AwaitCopies = plan.AwaitCopies || !recovery.StoppedCleanly(plan.Checkpoint)
	if plan.Checkpoint.Phase == record.Streaming {
		plan.Checkpoint.Phase = record.Backfilling
		plan.Checkpoint.Backfilled = 0
	}
	return plan
}
