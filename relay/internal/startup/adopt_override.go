package startup

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/transit"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
)

// Override plans one way for the adopt command to unblock a relay that refuses to start. It changes nothing, and only returns
// the steps to take. Each step's description tells the operator which events could be lost or repeated.
//
// In the recovery.Facts that it receives, the fields Stream and Publication are not set.
type Override func(*Adoption, context.Context, recovery.Facts) ([]change, error)

// Apply plans the override's steps, and passes their descriptions to the approve callback. If the callback returns true, Apply
// runs the steps. It is safe to call Apply again after an error.
func (a *Adoption) Apply(ctx context.Context, override Override, approve func(steps []string) (bool, error)) error {
	if err := a.connect(ctx); err != nil {
		return err
	}
	found, err := a.readFacts(ctx)
	if err != nil {
		return err
	}
	steps, err := override(a, ctx, found)
	if err != nil {
		return err
	}
	if len(steps) > 0 {
		records, err := a.planConsumerRecords(ctx, found.Checkpoint)
		if err != nil {
			return err
		}
		steps = append(steps, records...)
	}
	if approved, err := approve(describeSteps(steps)); err != nil || !approved {
		return err
	}
	if err := a.claimUnchanged(ctx, found.Checkpoint); err != nil {
		return err
	}
	if err := inspectCheckpointMessage(ctx, ctx, a.conns, found.Checkpoint); err != nil {
		return err
	}
	for _, step := range steps {
		if err := step.do(ctx); err != nil {
			return err
		}
	}
	return nil
}

// claimUnchanged takes ownership of the checkpoint. The argument is the checkpoint that the caller read earlier, or nil if
// there was none. If a relay has updated the checkpoint since then, the result is an error.
func (a *Adoption) claimUnchanged(ctx context.Context, read *record.Checkpoint) error {
	if err := a.checkIdle(ctx); err != nil || read == nil {
		return err
	}
	claimed, err := a.conns.DB.Store.Claim(ctx)
	if err != nil {
		return err
	}
	if !claimed.UpdatedAt.Equal(read.UpdatedAt) {
		return errors.New("nothing was done: a relay has published meanwhile")
	}
	facts, err := provenance.Read(ctx, a.conns.DB.SQL, a.conns.DB.Table)
	if err != nil {
		return err
	}
	return facts.NoteStandstill(ctx, claimed)
}

// SkipMissed is the Override for a slot that has missed some rows. It lets the relay continue, and leaves those rows unpublished.
//
// Normally the relay publishes missed rows from the table. It refuses to start if it can't tell which rows they are, as with
// OUTBOX_AFTER_PUBLISH=keep.
func (a *Adoption) SkipMissed(ctx context.Context, f recovery.Facts) ([]change, error) {
	if err := cmp.Or(a.historyErr, AddPublication(ctx, a.conns, &f)); err != nil {
		return nil, err
	}
	_, refusal := recovery.Decide(f)
	f.Outbox.Keep = false
	f.Outbox.Backfill = true
	plan, err := recovery.Decide(f)
	// There is nothing to skip if the relay can already start, or if it refuses for a reason other than missed rows.
	if refusal == nil || err != nil || plan.Action != recovery.Resume {
		return nil, refusal
	}
	cp := plan.Checkpoint
	cp.Phase = record.Streaming
	cp.Publication = f.Publication
	cp.Confirmed = max(cp.Confirmed, plan.Confirmed)
	// cp.Foreign makes the relay expect messages that match no event from the slot. recovery.Decide sets it in case the missed
	// rows were already published. After a clean stop, nothing was published beyond the checkpoint, so keep the
	// flag's old value.
	cp.Foreign = f.Checkpoint.Foreign || cp.Foreign && !transit.StoppedCleanly(cp)
	begin := func(ctx context.Context) error {
		if hasSkippedWAL(plan.Confirmed, *f.Checkpoint) {
			if err := recordSlotGap(ctx, a.conns, *f.Checkpoint); err != nil {
				return err
			}
		}
		return a.conns.DB.Store.Begin(ctx, cp)
	}
	return []change{a.recordMissed(), {"continue without the rows that the slot doesn't deliver; the slot keeps its events", begin}}, nil
}

func (a *Adoption) recordMissed() change {
	return change{"record that rows may stay unpublished: status reports that until you repair or accept it", func(ctx context.Context) error {
		facts, err := provenance.Read(ctx, a.conns.DB.SQL, a.conns.DB.Table)
		if err != nil {
			return err
		}
		return facts.NoteMissed(ctx)
	}}
}

// checkStreamKept returns an error if the configured stream is not the one in the checkpoint, or has lost messages. Only the
// StreamLost override may accept lost messages, since it records the loss.
func (a *Adoption) checkStreamKept(ctx context.Context, f recovery.Facts) error {
	if err := checkSameStream(f); err != nil {
		return err
	}
	if err := AddStream(ctx, a.conns, &f); err != nil || f.Forgotten() == "" {
		return err
	}
	return &fault.Error{What: f.Forgotten(), Remedy: fault.MessagesLostRemedy}
}

func checkSameStream(f recovery.Facts) error {
	if f.Checkpoint != nil && f.Checkpoint.Stream == f.Outbox.Stream {
		return nil
	}
	return fmt.Errorf("nothing was done: slot %s has no checkpoint for stream %s: check OUTBOX_SLOT, OUTBOX_STREAM and OUTBOX_STREAM_MODE",
		f.Outbox.Slot, f.Outbox.Stream)
}

// StreamEnd plans the steps of `adopt --stream-end`. They make the relay continue after the stream's last message, without
// checking which events are already stored. An operator uses this to change streams, or when the relay can't match the stream's
// messages with its events.
func (a *Adoption) StreamEnd(ctx context.Context, f recovery.Facts) ([]change, error) {
	steps, err := a.planStreamEnd(ctx, f)
	// The history serves only to match the stream's last messages with events.
	if err == nil && a.historyErr != nil {
		steps = append(steps, a.acceptTimeline())
	}
	return steps, err
}

func (a *Adoption) planStreamEnd(ctx context.Context, f recovery.Facts) (steps []change, _ error) {
	e := a.conns
	cp := f.Checkpoint
	// In these cases a starting relay doesn't compare the stream's messages with events, so there is nothing to override.
	if cp == nil || cp.Stream == route.AnyStream || usesAnyStream(e) {
		return nil, nil
	}
	if cp.Stream != f.Outbox.Stream {
		steps = append(steps, change{fmt.Sprintf("leave stream %s, whose consumers get no more events, for stream %s, and create that if necessary",
			cp.Stream, f.Outbox.Stream), a.leaveStream})
	} else if err := a.checkStreamKept(ctx, f); err != nil || e.Stream.Last == cp.Sequence {
		return nil, err
	}
	return append(steps, change{fmt.Sprintf("continue after the last message of stream %s: no event is lost, and those after %s that it has had already REPEAT",
		f.Outbox.Stream, cp.Position), func(ctx context.Context) error {
		return pgx.BeginFunc(ctx, e.DB.SQL, func(pgx.Tx) error {
			return endpoints.InOrder(ctx, a.rename, a.continueAtEnd)
		})
	}}), nil
}

// leaveStream opens the newly configured stream. It records that earlier events went to another stream, so that the verify
// command doesn't expect them in this one.
func (a *Adoption) leaveStream(ctx context.Context) error {
	if err := a.conns.OpenStream(ctx, nil); err != nil {
		return err
	}
	facts, err := provenance.Read(ctx, a.conns.DB.SQL, a.conns.DB.Table)
	if err != nil {
		return err
	}
	return endpoints.InOrder(ctx, facts.NoteOtherStreams, facts.ForgetAcceptedSequence)
}

func (a *Adoption) continueAtEnd(ctx context.Context) error {
	return a.conns.DB.Store.ContinueAfter(ctx, a.conns.Stream.Last, a.conns.Stream.Created)
}
