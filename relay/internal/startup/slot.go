package startup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/transit"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink/window"
)

// This file takes the slot and claims the checkpoint.

// takeSlot starts to read from the slot, and then claims the checkpoint. In this order only the relay that
// holds the slot ever claims, so the newest epoch always belongs to the relay that reads.
// skipTo is 0, except for a lookahead that continues at that LSN.
func (o *opening) takeSlot(ctx context.Context, skipTo pglogrepl.LSN) error {
	e := o.conns
	slot, err := replication.ReadSlot(ctx, e.DB.SQL, e.DB.Table.Slot)
	if err != nil {
		return err
	}
	if err := slot.Check(e.System.Database); err != nil {
		return err
	}
	if slot.Confirmed == 0 { // it is being created
		return replication.ErrSlotInUse
	}
	if slot.Lost() {
		return errclass.ErrSlotLost
	}
	o.past.HasReachedSlot = true
	e.Walsender.SetCharset(e.DB.Table.Columns.Charset)
	if o.from.WAL, err = e.Walsender.StartAt(ctx, e.DB.Table.Slot, e.DB.Table.Publication, slot.Confirmed, skipTo); err != nil {
		return err
	}
	if o.claimed, err = claimCheckpoint(ctx, e, o.past); err != nil {
		return err
	}
	o.from.RecordedBefore = slices.MaxFunc([]event.Position{o.from.RecordedBefore, o.claimed.Position, {Commit: o.claimed.Confirmed}}, event.Position.Compare)
	// Now nobody else moves slot and checkpoint.
	if o.plan, err = readPlan(ctx, e, o.past); err != nil {
		return err
	}
	if left := time.Until(e.Client.Landing()); mustAwaitCopies(o.plan, e.DB.Tables.Interim) && left > 0 {
		e.Report.Log.Info("waiting for messages of an earlier session that may still arrive", "duration", left.Round(time.Second))
		endPause := reportPause(o.conns, "messages of an earlier session may still arrive", left)
		err = wait.For(ctx, left)
		if endPause(); err == nil {
			o.plan, err = readPlan(ctx, e, o.past)
		}
		if err != nil {
			return err
		}
	}
	if o.plan.Action != recovery.Resume {
		return errclass.ErrSlotLost
	}
	o.from.Confirmed = o.plan.Confirmed
	o.from.WAL.Confirm(o.plan.Confirmed)
	o.reportPlan()
	o.from.Checkpoint = o.plan.Checkpoint
	if o.plan.GoBack != nil {
		return o.goBack(ctx)
	}
	return nil
}

// mustAwaitCopies reports whether the start waits until no message of an earlier session can arrive. An interim session does,
// since it will record a clean stop. A session can be an interim one needlessly, if it has loaded its tables just before its
// predecessor stopped.
func mustAwaitCopies(plan recovery.Plan, isInterim bool) bool {
	return plan.AwaitCopies || isInterim && !transit.StoppedCleanly(plan.Checkpoint)
}

// goBack returns to an older checkpoint, so that the events whose messages the stream has lost are sent again.
func (o *opening) goBack(ctx context.Context) error {
	db := o.conns.DB
	if err := db.Tables.NoteResend(ctx, db.Store.Epoch(), o.from.RecordedBefore.Commit); err != nil {
		return err
	}
	return db.Store.GoBack(ctx, &o.from.Checkpoint, *o.plan.GoBack)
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
	if past.Transit.Claim(store.Epoch(), e.System.Timeline) {
		e.Client.MayLand(time.Now())
	}
	return cp, nil
}

// reportPlan logs the differences from the checkpoint: the stream's creation time, the timeline, or
// messages that the broker has lost.
func (o *opening) reportPlan() {
	log, stream, cp := o.conns.Report.Log, o.conns.Stream, o.plan.Checkpoint
	if !cp.StreamCreated.Equal(stream.Created) {
		log.Info("stream reports another creation time, but has the checkpoint's message: its server restarted",
			"stream", cp.Stream, "created_at", stream.Created, "checkpoint_created_at", cp.StreamCreated.UTC())
	}
	if o.plan.Left != 0 {
		log.Warn("server timeline changed: a standby was promoted, or a backup restored",
			"timeline", o.conns.System.Timeline, "checkpoint_timeline", cp.Timeline, "left_lsn", o.plan.Left.String())
	}
	if back := o.plan.GoBack; back != nil {
		o.conns.Report.Metrics.Stream.Forgotten.Inc()
		log.Error("the broker forgot messages that it had acknowledged", "reason", o.plan.Forgotten, "remedy", "none needed: the lost events are read again from the slot and sent again",
			"from_position", back.Position.String(), "from_sequence", back.Sequence)
	}
}

// restartReading starts to read from the slot again, after a lookahead has read some events without publishing them.
// The result so far stays as it is, unless somebody has used or changed the slot in the moment without a reader.
// skipTo is 0, except for a lookahead that continues at that LSN.
func (o *opening) restartReading(ctx context.Context, skipTo pglogrepl.LSN) error {
	// Messages that have landed since are for the chain to find, and a publication that has changed since for the recorder.
	stream := o.conns.Stream
	before := o.describeHold()
	// The server may not have noticed yet that the first connection is gone.
	for deadline := time.Now().Add(5 * time.Second); ; {
		o.conns.Walsender.Close()
		if err := o.conns.ConnectReplication(ctx); err != nil {
			return err
		}
		err := o.takeSlot(ctx, skipTo)
		if err == nil {
			err = compareHolds(before, o.describeHold())
		}
		if !errors.Is(err, replication.ErrSlotInUse) || time.Now().After(deadline) {
			// A table may have joined, or migrate may have carried the fingerprint over. The slot has missed nothing by that.
			before.checkpoint.Publication = o.from.Checkpoint.Publication
			o.conns.Stream = stream
			o.from.Checkpoint = before.checkpoint
			o.plan = before.plan
			return err
		}
		if err := wait.For(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
}

// hold is the state in which a start has taken the slot.
type hold struct {
	checkpoint record.Checkpoint
	plan       recovery.Plan
	confirmed  pglogrepl.LSN
	epoch      int64
}

func (o *opening) describeHold() hold {
	return hold{checkpoint: o.from.Checkpoint, plan: o.plan, confirmed: o.from.Confirmed, epoch: o.past.Transit.Epoch()}
}

// compareHolds returns an error if something has happened between two holds of the slot that voids the findings of the first.
func compareHolds(before, after hold) error {
	switch {
	case after.checkpoint.Sequence != before.checkpoint.Sequence: // the checkpoint has gone back
		return fmt.Errorf("%w meanwhile", window.ErrForgotten)
	case after.epoch != before.epoch+1: // the other relay may have recreated the slot
		return fmt.Errorf("%w meanwhile", checkpoint.ErrSuperseded)
	case after.plan.Missed != "" && before.plan.Missed == "", after.confirmed > before.confirmed:
		return errclass.ErrMissed
	}
	return nil
}
