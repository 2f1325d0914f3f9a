package startup

import (
	"context"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/relay/internal/endpoints"
)

// This file has all that a start does for OUTBOX_STREAM_MODE. With any, its stream is route.AnyStream, so the other steps find nothing to do.

func usesAnyStream(e *endpoints.Conns) bool { return e.Outbox().Stream == route.AnyStream }

// checkMode refuses the way back to own after an unclean stop. The chain can't match what was sent with any, so it would store that again.
func checkMode(e *endpoints.Conns, cp record.Checkpoint) error {
	if cp.Stream != route.AnyStream || usesAnyStream(e) || cp.Bound == 0 {
		return nil
	}
	return &fault.Error{What: "the last relay had OUTBOX_STREAM_MODE=any and didn't stop cleanly, so own would repeat events",
		Remedy: fault.NameEnvFile + ", or start the relay with OUTBOX_STREAM_MODE=any; " +
			"to change the mode, then run `outbox-relay wait`, and stop the relay with SIGTERM"}
}

// switchMode gives a claimed checkpoint the configured mode. Its position stays, so no event is lost.
func switchMode(ctx context.Context, e *endpoints.Conns, cp *record.Checkpoint) error {
	if (cp.Stream == route.AnyStream) == usesAnyStream(e) {
		return nil
	}
	if err := checkMode(e, *cp); err != nil {
		return err
	}
	if err := e.OpenStream(ctx, cp); err != nil { // its end counts only after the claim
		return err
	}
	if err := CheckStreamUnused(ctx, e, e.Stream); err != nil {
		return err
	}
	if !usesAnyStream(e) {
		facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
		if err == nil {
			err = facts.NoteOtherStreams(ctx)
		}
		if err != nil {
			return err
		}
		if warning := facts.WarnOfForgottenMode(cp, e.Config.Sink(e.System).Stream); warning != nil {
			e.Report.Log.Warn("the relay's variables seem to be missing", "reason", warning.What, "remedy", warning.Remedy)
		}
	}
	e.Report.Log.Info("changing the stream mode", "old_stream", cp.Stream, "stream", e.Stream.Name)
	return e.DB.Store.SwitchStream(ctx, cp, e.Stream.Name, e.Stream.Created, e.Stream.Last)
}

// beginAnyStream logs which events may repeat, and dates a backfill that begins. That time is part of the ids of its messages. The checkpoint
// keeps it as the stream's creation time, which is written together with the phase.
func (o *opening) beginAnyStream() {
	e := o.conns
	cp := &o.from.Checkpoint
	if !usesAnyStream(e) {
		return
	}
	cp.Foreign = false
	if cp.Phase == record.Backfilling && o.claimed.Phase != record.Backfilling {
		e.Stream.Created = time.Now().UTC().Truncate(time.Microsecond)
	}
	if cp.Bound > 0 || o.plan.Left != 0 {
		e.Report.Log.Info("the last session didn't stop cleanly: events in this range may repeat", "after_position", cp.Position.String(),
			"before_lsn", o.from.Earlier.End.String(), "from_table", cp.Phase == record.Backfilling || len(o.from.Batch.Left()) > 0)
	}
}
