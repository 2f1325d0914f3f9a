package startup

import (
	"context"
	"errors"
	"fmt"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/recovery"
	"outbox-relay/sink"
)

// AdoptLostStream carries out relay.AdoptLostStream, which describes it.
func (a *Adoption) AdoptLostStream(ctx context.Context, approve func(steps []string) (bool, error)) error {
	e := a.conns
	if usesAnyStream(e) {
		return &fault.Error{What: "--stream-lost is not needed with OUTBOX_STREAM_MODE=any, since the checkpoint refers to no stream",
			Remedy: "create the stream again, and publish the lost events with `outbox-relay replay`"}
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	found, err := a.readLoss(ctx)
	if err != nil {
		return err
	}
	if approved, err := approve(describeLoss(found)); err != nil || !approved {
		return err
	}
	if err := a.checkIdle(ctx); err != nil {
		return err
	}
	switch claimed, err := e.DB.Store.Claim(ctx); {
	case err != nil:
		return err
	case claimed.Sequence != found.Checkpoint.Sequence:
		return errors.New("nothing was done: a relay has published meanwhile")
	}
	if err := a.recordLoss(ctx, found); err != nil {
		return err
	}
	// Events that were stored and not recorded get their old sequences again, so a mirror has each once.
	stream := e.Config.Sink(e.System).Stream
	stream.FirstSequence = found.Checkpoint.Sequence + 1
	if e.Stream, err = e.Client.ContinueStream(ctx, stream); errors.Is(err, sink.ErrNoStream) {
		return fmt.Errorf("%w: create it, and run this command again: %s", err, stream.Command())
	} else if err != nil {
		return err
	}
	return e.DB.Store.ContinueAfter(ctx, e.Stream.Last, e.Stream.Created)
}

// recordLoss records for verify which messages are lost.
func (a *Adoption) recordLoss(ctx context.Context, found recovery.Facts) error {
	record, err := provenance.Read(ctx, a.conns.DB.SQL, a.conns.DB.Table)
	if err != nil {
		return err
	}
	var kept uint64
	if s := found.Stream; s != nil && s.Begin <= found.Checkpoint.Sequence {
		kept = s.Last
	}
	return record.NoteLoss(ctx, kept)
}

// readLoss returns facts with a checkpoint. Their stream is nil if it doesn't exist.
func (a *Adoption) readLoss(ctx context.Context) (recovery.Facts, error) {
	e := a.conns
	found, err := ReadFacts(ctx, e, new(Past))
	if err != nil {
		return found, err
	}
	if found.Checkpoint == nil || found.Checkpoint.Stream != found.Outbox.Stream {
		return found, fmt.Errorf("nothing was done: slot %s has no checkpoint for stream %s: check OUTBOX_SLOT and OUTBOX_STREAM", found.Outbox.Slot, found.Outbox.Stream)
	}
	switch _, err := e.Client.Describe(ctx, e.Config.Sink(e.System).Stream); {
	case errors.Is(err, sink.ErrNoStream):
		return found, nil
	case err != nil:
		return found, err
	}
	err = AddStream(ctx, e, &found)
	return found, err
}

func describeLoss(f recovery.Facts) (steps []string) {
	cp, s := f.Checkpoint, f.Stream
	switch {
	case s == nil:
		return []string{fmt.Sprintf("create stream %s, which continues at sequence %d, from the OUTBOX_STREAM_* settings (if yours had others, as a work queue does, create it first)",
			cp.Stream, cp.Sequence+1), "write the new stream into the checkpoint"}
	case f.Forgotten() == "" && (s.Begin <= cp.Sequence || s.Created.Equal(cp.StreamCreated)):
		return nil
	case s.Last == 0:
		return []string{fmt.Sprintf("move the empty stream %s, so that it continues at sequence %d", cp.Stream, cp.Sequence+1), "write the new stream into the checkpoint"}
	}
	steps = []string{fmt.Sprintf("move the checkpoint from sequence %d to %d, the end of stream %s", cp.Sequence, s.Last, cp.Stream)}
	if s.Last < cp.Sequence {
		steps = append(steps, fmt.Sprintf("use sequences %d to %d again: mirrors and sources that have them skip the new messages, so recreate them; "+
			"or delete the stream first, and this command creates one that continues the sequence", s.Last+1, cp.Sequence))
	}
	return steps
}
