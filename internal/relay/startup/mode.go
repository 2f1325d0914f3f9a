package startup

import (
	"context"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/route"
)

// This file has the startup steps that depend on OUTBOX_STREAM_MODE. The steps in other files look for already published events
// in the stream. In the mode "any" they are given an empty placeholder stream (route.AnyStream), and so find none.

func usesAnyStream(e *endpoints.Conns) bool { return e.Outbox().Stream == route.AnyStream }

// checkMode refuses to change OUTBOX_STREAM_MODE from "any" to "own" after an unclean stop. The relay can't tell which events
// the last session stored, and would store them again. A spare that was ready takes over all the same: it couldn't foresee that
// stop, and the mode "any" allows these events to repeat. checkMode also refuses the opposite change during a refill.
func checkMode(cp record.Checkpoint, usesAny, wasReady bool) error {
	if usesAny && checkpoint.IsRefilling(cp) {
		return &fault.Error{What: "the stream has lost events, and the last relay hasn't finished sending them again, which OUTBOX_STREAM_MODE=any can't do",
			Remedy: "start the relay with OUTBOX_STREAM_MODE=own, run `outbox-relay wait`, and then change the mode"}
	}
	if cp.Stream != route.AnyStream || usesAny || recovery.StoppedCleanly(cp) || wasReady {
		return nil
	}
	return &fault.Error{What: "the last relay had OUTBOX_STREAM_MODE=any and didn't stop cleanly, so own would repeat events",
		Remedy: fault.NameEnvFile + ", or start the relay with OUTBOX_STREAM_MODE=any; " +
			"to change the mode, then run `outbox-relay wait`, and stop the relay with SIGTERM"}
}

// switchMode updates the checkpoint if OUTBOX_STREAM_MODE has changed. The checkpoint's position stays the same, so no event is
// lost. The caller must own the checkpoint.
func switchMode(ctx context.Context, e *endpoints.Conns, cp *record.Checkpoint, past *Past) error {
	if (cp.Stream == route.AnyStream) == usesAnyStream(e) {
		return nil
	}
	if err := checkMode(*cp, usesAnyStream(e), past.isCleared(e)); err != nil {
		return err
	}
	if !usesAnyStream(e) && !recovery.StoppedCleanly(*cp) {
		e.Report.Log.Warn("taking over from a relay with OUTBOX_STREAM_MODE=any that didn't stop cleanly: its last events may repeat",
			"after_position", cp.Position.String(), "remedy", "none needed: consumers of that mode drop repeats")
	}
	// Read the stream's last sequence again. Another relay may have published more before we took ownership of the checkpoint.
	stream, err := e.OpenStream(ctx, cp)
	if err != nil {
		return err
	}
	if err := CheckStreamUnused(ctx, e, stream); err != nil {
		return err
	}
	if !usesAnyStream(e) {
		facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
		if err == nil {
			err = facts.NoteOtherStreams(ctx)
		}
		if err == nil && facts.Accepted.Sequence > stream.Last { // it is that of another stream
			err = facts.ForgetAcceptedSequence(ctx)
		}
		if err != nil {
			return err
		}
		if warning := facts.WarnOfForgottenMode(cp, e.Config.Sink(e.System).Stream); warning != nil {
			e.Report.Log.Warn("the relay's variables seem to be missing", "reason", warning.What, "remedy", warning.Remedy)
		}
	}
	e.Report.Log.Info("changing the stream mode", "old_stream", cp.Stream, "stream", stream.Name)
	return e.DB.Store.SwitchStream(ctx, cp, stream.Name, stream.Created, stream.Last)
}

// beginAnyStream prepares a session with OUTBOX_STREAM_MODE=any. After an unclean stop, it logs which events may be published twice.
//
// If a backfill is beginning, it puts the current time into Stream.Created, which is saved with the checkpoint. The backfill's
// message ids are computed from that time, and so stay the same after a crash.
func beginAnyStream(e *endpoints.Conns, a acquisition, cp record.Checkpoint) record.Checkpoint {
	cp.Foreign = false
	if cp.Phase == record.Backfilling && a.slot.latest.claimed.Phase != record.Backfilling {
		e.Stream.Created = time.Now().UTC().Truncate(time.Microsecond)
	}
	if !recovery.StoppedCleanly(cp) || a.plan.Left != 0 {
		e.Report.Log.Info("the last session didn't stop cleanly: events in this range may repeat", "after_position", cp.Position.String(),
			"before_lsn", a.earlier.End.String(), "from_table", cp.Phase == record.Backfilling || len(a.batch.Left()) > 0)
	}
	return cp
}
