package audit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/seqset"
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
	return recovery.Missing{Recent: recent, Front: stream.Front, Holes: stream.Holes, Removable: stream.Removable, Process: reading.Process,
		MayMissRestarts: reading.MayMissRestarts, IsSampled: reading.IsSampled}
}

// CheckForLoss is the step of the job that compares the list with the stream. It pauses first, since the start has just compared them.
//
// After a restart of NATS, it also reads samples. New messages don't hide what these find, so no event waits for them.
func (a *Auditor) CheckForLoss(ctx context.Context) (time.Duration, error) {
	select {
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	case <-time.After(lossCheckPause):
	case unsampled := <-a.samplesDue:
		a.readSamples(ctx, unsampled)
	}
	return 0, a.checkRecent(ctx)
}

// comparison has both sides of a loss check.
type comparison struct {
	recent  record.Recent
	reading sink.MissingSequences
}

// readSamples logs a failure, and lets the loss check go on with the messages that it could read.
func (a *Auditor) readSamples(ctx context.Context, c comparison) {
	reading, cancel := context.WithTimeout(ctx, lossCheckPause)
	defer cancel()
	client := a.config.Client
	request := requestKind{stream: client.View().Name, readsSamples: true}
	among := c.recent.Watched()
	paused := a.unanswered.begin(request)
	if paused != nil {
		among = nil
	}
	err := cmp.Or(paused, client.ReadSamples(reading, c.reading, among))
	if err == nil {
		a.unanswered.noteAnswered(request)
	} else if ctx.Err() == nil {
		a.config.Report.Log.Info("continuing without reading samples of the stream's recent messages", "error", err)
	}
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
		a.config.Client.NoteSilence()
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
	missing.CheckedUpTo = previous.Stream.Info.State.LastSeq
	verdict := missing.Judge()
	if !verdict.Lost.IsEmpty() {
		return ErrLost
	}
	if err := a.ReportUnexplained(ctx, verdict); err != nil {
		return err
	}
	return a.recordLossCheck(ctx, comparison{recent, reading}, verdict)
}

// recordLossCheck updates the list after a check that has found nothing to send again. If that check needs samples, the stream isn't
// known to be whole, so the list keeps its old entries, and the next check assumes the same restart.
func (a *Auditor) recordLossCheck(ctx context.Context, c comparison, verdict recovery.Verdict) error {
	check := checkpoint.LossCheck{Server: verdict.Server, Deleted: verdict.Deleted}
	if !verdict.NeedsSamples {
		check.SyncedUpTo = c.recent.SyncedUpTo
	}
	err := a.config.UseStore(ctx, func(ctx context.Context, store *checkpoint.Store) error {
		return store.RecordLossCheck(ctx, c.recent, check)
	})
	if err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !verdict.NeedsSamples {
		a.reading = c.reading
		return nil
	}
	select {
	case a.samplesDue <- c:
	default: // An older request is waiting. The check after its samples asks again if necessary.
	}
	return nil
}

// maxReportedRuns is the number of holes that the checkpoint keeps.
const maxReportedRuns = 20

// ReportUnexplained records the messages that may be lost, and that the relay doesn't send again.
func (a *Auditor) ReportUnexplained(ctx context.Context, verdict recovery.Verdict) error {
	runs := verdict.Unexplained
	for _, run := range runs[max(0, len(runs)-maxReportedRuns):] {
		if err := a.storeHole(ctx, provenance.Hole{First: run.First, Last: run.Last}); err != nil {
			return err
		}
	}
	return nil
}

func (a *Auditor) readRecent(ctx context.Context) (record.Recent, error) {
	var recent record.Recent
	err := a.config.UseStore(ctx, func(ctx context.Context, store *checkpoint.Store) (err error) {
		recent, err = store.ReadRecent(ctx, a.config.Client.MaxAge(), a.config.Client.TimeAway())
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
