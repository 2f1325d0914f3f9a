package audit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/seqset"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/recovery"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// This file compares the list of recent messages with the stream while a session runs. If messages are lost, the session ends, and the
// next start begins their refill. Otherwise the loss check shortens the list.

// lossCheckPause is the pause between two loss checks. A message that is deleted on purpose must be noticed before the next restart of
// NATS, or it looks lost.
const lossCheckPause = 10 * time.Second

// ErrLost says that the stream lacks messages that the next start will send again.
var ErrLost = fmt.Errorf("%w, although the stream's last sequence hasn't gone back", window.ErrForgotten)

// errNotCompared says that a loss check has ended without a result. A later one tries again.
var errNotCompared = errors.New("NATS hasn't said which messages the stream lacks")

// DescribeMissing combines a summary of the list with a later reading of the stream. The caller adds the remaining facts.
func DescribeMissing(recent record.Recent, reading sink.MissingSequences) recovery.Missing {
	stream := reading.Stream
	return recovery.Missing{Recent: recent, Front: stream.Front, Holes: stream.Holes, Removable: stream.Removable, Process: reading.Process}
}

// CheckForLoss is the step of the job that compares the list with the stream. It pauses first, since the start has just compared them.
func (a *Auditor) CheckForLoss(ctx context.Context) (time.Duration, error) {
	if err := wait.For(ctx, lossCheckPause); err != nil {
		return 0, err
	}
	return 0, a.checkRecent(ctx)
}

// newLossInspection returns the inspection for lost messages. It reads the last message before the stream's state, since a server
// may notice a damaged file only when somebody reads from it.
func (a *Auditor) newLossInspection(acknowledged uint64, deadline time.Time) inspection {
	inspectEnd := a.newEndInspection(acknowledged, deadline)
	return func(session context.Context) error {
		if err := inspectEnd(session); err != nil {
			return err
		}
		return a.checkRecent(session)
	}
}

// noteInterruption makes the next loss check assume a restart, unless the id of the server's process rules that out. The session's
// first inspection follows no interruption.
func (a *Auditor) noteInterruption() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.hasInspected {
		a.reading = sink.MissingSequences{}
	}
}

// checkRecent returns ErrLost if recent messages are lost. If NATS doesn't answer, nothing changes.
func (a *Auditor) checkRecent(ctx context.Context) error {
	if err := a.compareRecent(ctx, nil); !errors.Is(err, errNotCompared) {
		return err
	}
	return nil
}

// compareRecent is checkRecent, but returns errNotCompared if NATS doesn't answer. hole has messages that a read has just found
// missing, and may be nil.
func (a *Auditor) compareRecent(ctx context.Context, hole seqset.Set) error {
	if !a.config.ChecksForLoss {
		return nil
	}
	a.mu.Lock()
	previous := a.reading
	a.mu.Unlock()
	recent, err := a.readRecent(ctx)
	if err != nil {
		return err
	}
	if !previous.IsZero() && recent.Listed.IsEmpty() && hole.IsEmpty() {
		return nil
	}
	reading, err := a.readMissing(ctx, previous)
	if err != nil {
		return cmp.Or(context.Cause(ctx), errNotCompared)
	}
	// The sender deals with a stream that has gone back. It may also be a new leader that is still catching up.
	last := reading.Stream.Info.State.LastSeq
	if last < recent.Sequence {
		return nil
	}
	missing := DescribeMissing(recent, reading)
	missing.Holes = missing.Holes.Union(hole)
	missing.UnrecordedUpTo = last
	missing.MayHaveRestarted = reading.ConnectionStamp != previous.ConnectionStamp
	verdict := missing.Judge()
	if !verdict.Lost.IsEmpty() {
		return ErrLost
	}
	return a.config.UseStore(ctx, func(ctx context.Context, store *checkpoint.Store) error {
		err := store.RecordLossCheck(ctx, recent, checkpoint.LossCheck{Server: verdict.Server, Deleted: verdict.Deleted, SyncedUpTo: recent.SyncedUpTo})
		if err == nil {
			a.mu.Lock()
			defer a.mu.Unlock()
			a.reading = reading
		}
		return err
	})
}

func (a *Auditor) readRecent(ctx context.Context) (record.Recent, error) {
	var recent record.Recent
	err := a.config.UseStore(ctx, func(ctx context.Context, store *checkpoint.Store) (err error) {
		recent, err = store.ReadRecent(ctx, a.config.Client.MaxAge())
		if err != nil || recent.Lost.IsEmpty() {
			return err
		}
		// If another relay has found this loss, its refill must come before our next event.
		return store.Claimed(ctx)
	})
	// After an error, the callback may still be running, so its result must not be read.
	if err != nil {
		return record.Recent{}, err
	}
	return recent, nil
}

// readMissing sets its own timeout, since the client's timeout doesn't fire while acks keep arriving.
func (a *Auditor) readMissing(ctx context.Context, previous sink.MissingSequences) (sink.MissingSequences, error) {
	ctx, cancel := context.WithTimeout(ctx, silencePause)
	defer cancel()
	return a.config.Client.ReadMissing(ctx, previous)
}

// findUnrefillableRange returns a hole's last run of sequences that are not in the list, or were deleted on purpose.
func (a *Auditor) findUnrefillableRange(ctx context.Context, hole seqset.Set) (seqset.Range, error) {
	recent, err := a.readRecent(ctx)
	return hole.Minus(recent.Listed.Minus(recent.Deleted)).LastRange(), err
}
