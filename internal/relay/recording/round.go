package recording

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/recovery"
)

// rounds moves the checkpoint and the slot forward. One round confirms earlier LSNs to the slot, and then records the next finished
// events. This file has the order of these steps. round_decisions.go decides when they are due, and ports.go runs their SQL. The tests in
// testdata run rounds without a server.
//
// Only the recorder's goroutine may use this type, except for the tracker and the atomic fields.
type rounds struct {
	reader   stateReader
	writer   checkpointWriter
	observer roundObserver
	slot     Slot
	// isStreamInDoubt is Config.IsStreamInDoubt.
	isStreamInDoubt func() bool
	// stop makes the pipeline stop reading from the slot, so that a new session starts. Recorder.Run sets it.
	stop context.CancelCauseFunc
	// outbox has the settings that say whether a backfill is possible.
	outbox recovery.Outbox
	// tracker holds each event until its outcome is written to Postgres. It also computes which LSN is safe to confirm.
	tracker *checkpoint.Tracker
	// shared holds the values that other goroutines read through Recorder.State.
	shared *sharedState

	// at is the position of the checkpoint in Postgres.
	at recordedAt
	// earlierEnd is non-zero if an earlier session's messages could still be on their way to the stream. All of their events
	// committed before this LSN.
	earlierEnd pglogrepl.LSN
	// batch is the latest batch of rows that are published from the table instead of the slot, as in a backfill. batch.Done is
	// how many of them are recorded in Postgres.
	batch record.TableBatch
	// confirms is the queue of LSNs that are in the checkpoint, but not yet confirmed to the slot.
	confirms    confirmations
	publication publication
	release     walRelease
	pacing      pacing

	// foreignUntil is the stream sequence that was passed to ForgetForeignAt, or 0. When the checkpoint reaches this sequence,
	// a round clears the flag "the stream contains another publisher's messages".
	foreignUntil atomic.Uint64
	// awaitedEvents is a target for the session's total of recorded events. Rounds follow each other quickly until the total is reached.
	// The method hurry sets it.
	awaitedEvents atomic.Uint64
	// catchUpTo is the LSN that a command such as `outbox-relay wait` has asked the relay to reach. The checkpoint advances to this LSN
	// without the usual pauses.
	catchUpTo atomic.Uint64
}

// recordedAt describes the checkpoint that was last written to Postgres.
type recordedAt struct {
	// position is the position up to which every event is recorded.
	position event.Position
	// confirm is the checkpoint's LSN. The slot is never confirmed beyond it.
	confirm pglogrepl.LSN
	// ownEnd is the end of WAL just after the relay's last checkpoint write, or 0 if that isn't known yet. An idle relay
	// ignores WAL up to here. Otherwise the WAL from each checkpoint write would trigger another write.
	ownEnd pglogrepl.LSN
	// written is when this session last wrote the checkpoint, or zero if it hasn't.
	written time.Time
}

// runRound first confirms to the slot the LSNs that earlier rounds have written to the checkpoint. Then it records the next
// finished events. If hasMore is true, the next round should follow at once.
//
// Confirming waits for a later round because of a safety check. If somebody alters the publication, Postgres can silently omit
// inserts, and advancing the slot would lose those events. So the relay must first check that the publication is unchanged, in
// a snapshot taken after the checkpoint's commit.
func (r *rounds) runRound(ctx context.Context) (hasMore bool, err error) {
	from := r.at.position
	state, err := r.confirmRecorded(ctx)
	if err != nil {
		return false, err
	}
	r.observer.noteState(state)
	if r.at.ownEnd == 0 {
		r.at.ownEnd = state.WALEnd
	}
	batch, hasMore := r.nextBatch(state)
	if len(batch.Items) > 0 && batch.Position.Commit >= state.WALEnd {
		return false, fmt.Errorf("%w: a visible transaction commits at %s, but WAL ends at %s", decoder.ErrMalformed, batch.Position.Commit, state.WALEnd)
	}
	// Record the skipped events before the checkpoint moves past them. This must come after nextBatch, or a newer skip could get into the
	// batch unrecorded.
	if err := r.writer.writeNotes(ctx, batch.Items, r.batch.Run); err != nil {
		return false, err
	}
	isDue, err := r.isCheckpointDue(ctx, batch, state)
	if err != nil {
		return false, err
	}
	if isDue {
		isWritten, err := r.recordBatch(ctx, batch, state)
		if err != nil {
			return false, err
		}
		hasMore = hasMore || !isWritten
	}
	r.slot.ReportHandled(r.tracker.Safe())
	r.shared.outcomesInvisible.Store(len(batch.Items) == 0 && r.tracker.Ended())
	return hasMore, r.observer.finishRound(ctx, from, state)
}

// isCheckpointDue reports whether this round writes the checkpoint. It does if there is something to record. On an idle database it also
// does if the slot holds much old WAL, since a write helps to release that WAL.
func (r *rounds) isCheckpointDue(ctx context.Context, batch tracker.Batch, state outbox.State) (bool, error) {
	now := time.Now()
	oldestOpen := state.Snapshot.Oldest()
	switch {
	case r.mustRecord(batch, now):
		return true, nil
	case batch.Safe <= r.at.confirm, !r.release.isCheckDue(r.at.written, oldestOpen, now):
		return false, nil
	}
	held, err := r.reader.measureHeldWAL(ctx)
	return err == nil && r.release.decideToWrite(held, oldestOpen, time.Now()), err
}

// recordBatch writes the batch's outcomes and the new checkpoint to Postgres. If Postgres refuses to change one of the rows, it may
// return false without an error. Nothing was written then, and the next batch is smaller.
func (r *rounds) recordBatch(ctx context.Context, batch tracker.Batch, state outbox.State) (isWritten bool, _ error) {
	advance, items := r.planAdvance(batch)
	if isWritten, err := r.writer.writeOutcomes(ctx, advance, items); err != nil || !isWritten {
		return false, err
	}
	now := time.Now()
	r.at = recordedAt{position: advance.Position, confirm: max(r.at.confirm, batch.Safe), written: now}
	// An idle relay runs one more round, to learn where the WAL of its own write ends. A busy relay avoids that round, and uses the end of
	// WAL from before the write.
	if r.pacing.nextSpare().After(now) {
		r.at.ownEnd = state.WALEnd
	}
	r.batch.Done += advance.Batch.Rows
	r.tracker.Recorded(batch)
	r.confirms.add(batch.Safe, now)
	if len(batch.Items) > 0 {
		r.shared.recorded.Store(true)
	}
	return true, r.forgetForeign(ctx, batch.Sequence)
}

// forgetForeign clears the checkpoint's flag "the stream contains another publisher's messages". It does so only once the
// checkpoint has reached the sequence that was passed to ForgetForeignAt.
func (r *rounds) forgetForeign(ctx context.Context, sequence uint64) error {
	until := r.foreignUntil.Load()
	if until == 0 || sequence < until {
		return nil
	}
	err := r.writer.clearForeignFlag(ctx)
	if err == nil {
		r.foreignUntil.CompareAndSwap(until, 0)
	}
	return err
}

// runLastRound runs a round for a session that is stopping. It returns true if nothing is left to record or confirm.
//
// It also records a clean stop, unless a message may still reach the stream. Such a message can be from an earlier session, or from this
// one if isDrained is false.
func (r *rounds) runLastRound(ctx context.Context, isDrained bool) (isFlushed bool, _ error) {
	if !r.publication.changed {
		// Compare the publication now, instead of waiting until the next comparison is due.
		r.publication.pauseFrom = time.Time{}
	}
	if _, err := r.runRound(ctx); err != nil {
		return false, err
	}
	isFlushed, isClean := r.judgeStop(isDrained)
	if isClean {
		return true, r.writer.markCleanStop(ctx)
	}
	return isFlushed, nil
}
