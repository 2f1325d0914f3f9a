package startup

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// This file takes the slot and claims the checkpoint.

// hold is the result of taking the slot once.
type hold struct {
	wal *replication.Session
	// claimed is the checkpoint after the claim and any change of the stream mode. epoch is the number of that claim.
	claimed record.Checkpoint
	epoch   int64
	// plan was made while nobody else could move slot or checkpoint.
	plan recovery.Plan
	// stream is the stream's state on which the plan rests.
	stream sink.Stream
	// checkpoint is the plan's, or an older one if the stream has lost messages.
	checkpoint record.Checkpoint
	// recordedBefore is the highest position that any hold of this start has found in the checkpoint.
	recordedBefore event.Position
}

// takeSlot starts to read from the slot, and then claims the checkpoint. In this order only the relay that
// holds the slot ever claims, so the newest epoch always belongs to the relay that reads.
//
// skipTo is 0, except for a lookahead that continues at that LSN. recordedBefore comes from this start's previous hold, if any.
func takeSlot(ctx context.Context, e *endpoints.Conns, past *Past, skipTo pglogrepl.LSN, recordedBefore event.Position) (hold, error) {
	wal, err := startReading(ctx, e, past, skipTo)
	if err != nil {
		return hold{}, err
	}
	claimed, err := claimCheckpoint(ctx, e, past)
	if err != nil {
		return hold{}, err
	}
	plan, stream, err := readPlanAfterLateCopies(ctx, e, past)
	if err != nil {
		return hold{}, err
	}
	if plan.Action != recovery.Resume {
		return hold{}, errclass.ErrSlotLost
	}
	wal.Confirm(plan.Confirmed)
	reportPlan(e, plan, stream)
	h := hold{wal: wal, claimed: claimed, epoch: past.Claims.Epoch(), plan: plan, stream: stream, checkpoint: plan.Checkpoint,
		recordedBefore: slices.MaxFunc([]event.Position{recordedBefore, claimed.Position, {Commit: claimed.Confirmed}}, event.Position.Compare)}
	if plan.GoBack != nil {
		h.checkpoint, err = goBack(ctx, e.DB, plan, h.recordedBefore)
	}
	return h, err
}

func startReading(ctx context.Context, e *endpoints.Conns, past *Past, skipTo pglogrepl.LSN) (*replication.Session, error) {
	slot, err := replication.ReadSlot(ctx, e.DB.SQL, e.DB.Table.Slot)
	if err != nil {
		return nil, err
	}
	if err := slot.Check(e.System.Database); err != nil {
		return nil, err
	}
	if slot.Confirmed == 0 { // it is being created
		return nil, replication.ErrSlotInUse
	}
	if slot.Lost() {
		return nil, errclass.ErrSlotLost
	}
	past.HasReachedSlot = true
	e.Walsender.SetCharset(e.DB.Table.Columns.Charset)
	return e.Walsender.StartAt(ctx, e.DB.Table.Slot, e.DB.Table.Publication, slot.Confirmed, skipTo)
}

// readPlanAfterLateCopies returns the plan for starting. If messages of an earlier session must arrive first, it waits for
// them, and makes the plan again.
func readPlanAfterLateCopies(ctx context.Context, e *endpoints.Conns, past *Past) (recovery.Plan, sink.Stream, error) {
	plan, stream, err := readPlan(ctx, e, past)
	left := time.Until(e.Client.Landing())
	if err != nil || !mustAwaitCopies(plan, e.DB.Tables.Interim) || left <= 0 {
		return plan, stream, err
	}
	if err := awaitLateCopies(ctx, e, left); err != nil {
		return plan, stream, err
	}
	return readPlan(ctx, e, past)
}

// awaitLateCopies reports why the start pauses, and waits for the time that is left.
func awaitLateCopies(ctx context.Context, e *endpoints.Conns, left time.Duration) error {
	e.Report.Log.Info("waiting for messages of an earlier session that may still arrive", "duration", left.Round(time.Second))
	defer reportPause(e, "messages of an earlier session may still arrive", left)()
	return wait.For(ctx, left)
}

// mustAwaitCopies reports whether the start waits until no message of an earlier session can arrive. An interim session does,
// since it will record a clean stop. A session can be an interim one needlessly, if it has loaded its tables just before its
// predecessor stopped.
func mustAwaitCopies(plan recovery.Plan, isInterim bool) bool {
	return plan.AwaitCopies || isInterim && !recovery.StoppedCleanly(plan.Checkpoint)
}

// goBack restores the plan's older checkpoint and returns it, so that the events whose messages the stream has lost are sent again.
func goBack(ctx context.Context, db *endpoints.Database, plan recovery.Plan, recordedBefore event.Position) (record.Checkpoint, error) {
	cp := plan.Checkpoint
	if err := db.Tables.NoteResend(ctx, db.Store.Epoch(), recordedBefore.Commit); err != nil {
		return cp, err
	}
	err := db.Store.GoBack(ctx, &cp, *plan.GoBack)
	return cp, err
}

// reportPause raises a problem for a start that holds the slot and waits on purpose, until the result is called.
func reportPause(e *endpoints.Conns, why string, length time.Duration) (end func()) {
	board := e.Report.Board
	board.Raise(problem.SlowStart, problem.PauseSubject, "reason", fmt.Sprintf("publishing pauses for %s: %s", length.Round(time.Second), why),
		"remedy", fault.AwaitPause(time.Now().Add(length)))
	return func() { board.Clear(problem.SlowStart, problem.PauseSubject) }
}

// claimCheckpoint claims the checkpoint. If another relay may have claimed it since this process did, that one may have sent
// something that is still under way, however long this process has been connected.
func claimCheckpoint(ctx context.Context, e *endpoints.Conns, past *Past) (record.Checkpoint, error) {
	store := e.DB.Store
	cp, err := store.Claim(ctx)
	if err == nil {
		err = switchMode(ctx, e, &cp, past)
	}
	if err != nil {
		return cp, err
	}
	if past.Claims.Claim(store.Epoch(), e.System.Timeline) {
		e.Client.MayLand(time.Now())
	}
	return cp, nil
}

// reportPlan logs the differences from the checkpoint: the stream's creation time, the timeline, or
// messages that the broker has lost.
func reportPlan(e *endpoints.Conns, plan recovery.Plan, stream sink.Stream) {
	log := e.Report.Log
	cp := plan.Checkpoint
	if !cp.StreamCreated.Equal(stream.Created) {
		log.Info("stream reports another creation time, but has the checkpoint's message: its server restarted",
			"stream", cp.Stream, "created_at", stream.Created, "checkpoint_created_at", cp.StreamCreated.UTC())
	}
	if plan.Left != 0 {
		log.Warn("server timeline changed: a standby was promoted, or a backup restored",
			"timeline", e.System.Timeline, "checkpoint_timeline", cp.Timeline, "left_lsn", plan.Left.String())
	}
	if back := plan.GoBack; back != nil {
		e.Report.Metrics.Stream.Forgotten.Inc()
		log.Error("the broker forgot messages that it had acknowledged", "reason", plan.Forgotten, "remedy", "none needed: the lost events are read again from the slot and sent again",
			"from_position", back.Position.String(), "from_sequence", back.Sequence)
	}
}
