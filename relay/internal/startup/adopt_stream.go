package startup

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/recovery"
	"outbox-relay/sink"
)

// StreamLost plans the steps of `adopt --stream-lost`. They let the relay continue after the stream was deleted or has lost
// messages. See relay.AdoptLostStream.
func (a *Adoption) StreamLost(ctx context.Context, f recovery.Facts) ([]change, error) {
	e := a.conns
	if err := checkSameStream(f); err != nil {
		return nil, err
	}
	_, err := e.Client.Describe(ctx, e.Config.Sink(e.System).Stream)
	if err == nil {
		err = AddStream(ctx, e, &f)
	}
	if err != nil && !errors.Is(err, sink.ErrNoStream) {
		return nil, err
	}
	ofStream, ofCheckpoint := describeLoss(f)
	if ofStream == "" {
		return nil, nil
	}
	giveUp := fmt.Sprintf("give up the messages that the stream has lost, up to sequence %d: only those that still have rows can be repaired",
		f.Checkpoint.Sequence)
	if f.Stream == nil {
		giveUp = "BEFORE YOU AGREE, " + fault.SaveNATSStore + ". Only then " + giveUp
	}
	return []change{
		{giveUp, a.announceLoss},
		{ofStream, func(ctx context.Context) error { return a.continueStream(ctx, f) }},
		{ofCheckpoint, func(ctx context.Context) error {
			return pgx.BeginFunc(ctx, e.DB.SQL, func(pgx.Tx) error { return a.continueAfterLoss(ctx, f) })
		}}}, nil
}

func (a *Adoption) announceLoss(ctx context.Context) error {
	record, err := provenance.Read(ctx, a.conns.DB.SQL, a.conns.DB.Table)
	if err != nil {
		return err
	}
	return record.AnnounceLoss(ctx)
}

// continueStream opens or creates the stream.
func (a *Adoption) continueStream(ctx context.Context, found recovery.Facts) (err error) {
	// Make a new stream begin right after the checkpoint's sequence. Events that are sent again then get the same sequences as
	// in the lost stream. A mirror that already has these sequences won't store the events twice.
	e := a.conns
	stream := e.Config.Sink(e.System).Stream
	stream.FirstSequence = found.Checkpoint.Sequence + 1
	if e.Stream, err = e.Client.ContinueStream(ctx, stream); errors.Is(err, sink.ErrNoStream) {
		return fmt.Errorf("%w: create it, and run this command again: %s", err, stream.Command())
	}
	return err
}

// continueAfterLoss records which messages are lost, for the verify command. It then moves the checkpoint to the stream's end.
func (a *Adoption) continueAfterLoss(ctx context.Context, found recovery.Facts) error {
	record, err := provenance.Read(ctx, a.conns.DB.SQL, a.conns.DB.Table)
	if err != nil {
		return err
	}
	var kept uint64
	if s := found.Stream; s != nil && s.Begin <= found.Checkpoint.Sequence {
		kept = s.Last
	}
	if err := record.ResolveAnnouncedLoss(ctx, true, kept); err != nil {
		return err
	}
	return a.continueAtEnd(ctx)
}

// describeLoss describes what StreamLost will do to the stream and to the checkpoint. Both texts are empty if nothing was lost.
// f.Stream is nil if the stream doesn't exist.
func describeLoss(f recovery.Facts) (ofStream, ofCheckpoint string) {
	const writeStream = "write the new stream into the checkpoint"
	cp := f.Checkpoint
	s := f.Stream
	switch {
	case s == nil:
		return fmt.Sprintf("create stream %s, which continues at sequence %d, from the OUTBOX_STREAM_* settings "+
			"(if yours had others, as a work queue does, create it first)", cp.Stream, cp.Sequence+1), writeStream
	case f.Forgotten() == "" && (s.Begin <= cp.Sequence || s.Created.Equal(cp.StreamCreated)):
		return "", ""
	case s.Last == 0:
		return fmt.Sprintf("move the empty stream %s, so that it continues at sequence %d", cp.Stream, cp.Sequence+1), writeStream
	case s.Last < cp.Sequence:
		ofStream = fmt.Sprintf("use sequences %d to %d again: mirrors and sources that have them skip the new messages, so recreate them; "+
			"or delete the stream first, and this command creates one that continues the sequence", s.Last+1, cp.Sequence)
	default:
		ofStream = "keep the stream as it is"
	}
	return ofStream, fmt.Sprintf("move the checkpoint from sequence %d to %d, the end of stream %s", cp.Sequence, s.Last, cp.Stream)
}
