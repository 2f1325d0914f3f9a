package startup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/base/wait"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// ReadFacts reads the facts from Postgres by which a start is decided.
//
// The order of the reads matters, since another relay may be in its first run: it writes the checkpoint,
// creates the slot, and only then streams. If there is no slot, only a checkpoint that was read before
// counts: a later one could say that the relay streams already, and the slot would seem to be lost. If
// there is a slot, only a checkpoint that was read after it counts: an earlier one could be missing, and
// the slot would seem to be somebody else's.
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
	// A timeline that isn't in the server's history leaves Left at 0, which recovery.Decide refuses.
	if cp := f.Checkpoint; cp != nil && cp.Timeline < f.Server.Timeline {
		f.Server.Left, err = e.System.Left(cp.Timeline)
		if err != nil && !errors.Is(err, replication.ErrNotAncestor) {
			return f, err
		}
	}
	if f.Checkpoint != nil && !slot.Active { // a relay that runs may still stop cleanly
		return f, checkMode(e, *f.Checkpoint)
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

// AddPublication adds the publication's fingerprint to the facts. If it differs from the checkpoint's, the
// table and the publication are checked first: their present fault is a better error than the mere
// change.
func AddPublication(ctx context.Context, e *endpoints.Conns, f *recovery.Facts) error {
	state, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return err
	}
	f.Publication = state.Publication
	if f.Checkpoint != nil && e.Config.Backfill && e.DB.Tables != nil && e.DB.Tables.NeedsBackfill() {
		f.Checkpoint.Publication += " backlog due" // a fingerprint that differs causes a backfill
	}
	if cp := f.Checkpoint; cp == nil || cp.Publication == "" || cp.Publication == state.Publication {
		return nil
	}
	return cmp.Or(e.DB.Table.CheckFirst(f.Checkpoint.Publication), e.DB.CheckSchema(ctx))
}

// AddStream adds the stream's state to the facts: whether it reaches the checkpoint's
// sequence, which message is there, and, if messages are lost, the older checkpoint to go back to.
func AddStream(ctx context.Context, e *endpoints.Conns, f *recovery.Facts) error {
	if err := e.OpenStream(ctx, f.Checkpoint); err != nil {
		return err
	}
	if f.Checkpoint == nil {
		return nil
	}
	if cp := f.Checkpoint; cp.Stream == route.AnyStream || usesAnyStream(e) { // no stream can contradict the checkpoint
		f.Stream = &recovery.Stream{Created: cp.StreamCreated, Last: cp.Sequence, Gone: true}
		return nil
	}
	if err := awaitSequence(ctx, e, f.Checkpoint); err != nil {
		return err
	}
	s := &recovery.Stream{Created: e.Stream.Created, Begin: e.Stream.Begin, Last: e.Stream.Last}
	f.Stream = s
	if cp := f.Checkpoint; cp.MessageID != "" && cp.Sequence > 0 && cp.Sequence <= s.Last {
		id, err := e.Client.MessageID(ctx, e.Stream.Name, cp.Sequence)
		s.ID = id
		s.Gone = sink.Gone(err)
		if err != nil && !s.Gone {
			return err
		}
	}
	if f.Forgotten() == "" {
		return nil
	}
	var err error
	s.Older, err = newestVerifiedCheckpoint(ctx, e)
	return err
}

// awaitSequence gives the leader of a replicated stream up to 10 s to reach the checkpoint's sequence: a
// new leader may be behind for a moment, which looks like a loss. It counts attempts: by the clock, a relay that was
// frozen meanwhile would judge by an old answer.
func awaitSequence(ctx context.Context, e *endpoints.Conns, cp *record.Checkpoint) error {
	for attempt := 0; e.Stream.Last < cp.Sequence && e.Stream.Replicated && attempt < 40; attempt++ {
		if err := wait.For(ctx, 250*time.Millisecond); err != nil {
			return err
		}
		if err := e.OpenStream(ctx, cp); err != nil {
			return err
		}
	}
	return nil
}

// newestVerifiedCheckpoint returns the newest older checkpoint that the stream confirms: its message is still there, or
// nothing was stored yet when it was written. nil: there is none.
func newestVerifiedCheckpoint(ctx context.Context, e *endpoints.Conns) (*record.Older, error) {
	kept, err := e.DB.Store.Older(ctx)
	if err != nil {
		return nil, err
	}
	for _, k := range kept {
		switch {
		case k.Sequence > e.Stream.Last:
			continue
		case k.Sequence == 0: // nothing was stored yet
			return &k, nil
		}
		id, err := e.Client.MessageID(ctx, e.Stream.Name, k.Sequence)
		switch {
		case err == nil && id == k.MessageID:
			return &k, nil
		case err != nil && !sink.Gone(err):
			return nil, err
		}
	}
	return nil, nil
}

// decide returns the plan of a start that finds both servers as they are now. The answer holds as long as nobody
// else moves slot and checkpoint, so a session asks again once it holds the slot.
func decide(ctx context.Context, e *endpoints.Conns, past *Past) (recovery.Plan, error) {
	f, err := ReadFacts(ctx, e, past)
	if err == nil {
		err = AddPublication(ctx, e, &f)
	}
	if err == nil {
		err = AddStream(ctx, e, &f)
	}
	if err != nil {
		return recovery.Plan{}, err
	}
	return recovery.Decide(f)
}
