package recovery

import (
	"cmp"
	"fmt"

	"outbox-relay/internal/fault"
)

// checkCluster refuses a checkpoint that neither this cluster nor one of its ancestors has written, and a
// server that is on an older timeline than the checkpoint.
func (f Facts) checkCluster() error {
	cp, server := f.Checkpoint, f.Server
	switch {
	case f.moved().Rows:
		return &fault.Error{
			What:   fmt.Sprintf("the checkpoint was written by Postgres cluster %s and this is %s: the database was restored from a dump, upgraded or copied", cp.SystemID, server.SystemID),
			Remedy: "to continue in the stream from this cluster: `outbox-relay adopt`", Shell: "outbox-relay adopt",
		}
	case cp.Timeline > server.Timeline:
		return &fault.Error{What: fmt.Sprintf("the checkpoint was written on timeline %d and this server is on %d: it is an old primary", cp.Timeline, server.Timeline),
			Remedy: "connect to the current primary"}
	}
	return nil
}

// checkTimeline refuses a server that was never on the checkpoint's timeline: the checkpoint's LSNs mean
// nothing there.
func (f Facts) checkTimeline() error {
	if cp := f.Checkpoint; cp.Timeline != f.Server.Timeline && f.Server.Left == 0 {
		return f.Outbox.RestartFault(fmt.Sprintf("the checkpoint was written on timeline %d: the timeline is not in the server's history", cp.Timeline), "", nil)
	}
	return nil
}

// checkStreamName refuses another stream than the checkpoint's, whose sequences mean nothing there.
func (f Facts) checkStreamName() error {
	if !f.moved().Stream {
		return nil
	}
	return &fault.Error{What: fmt.Sprintf("the checkpoint belongs to stream %s and OUTBOX_STREAM is %s: one slot has one stream", f.Checkpoint.Stream, f.Outbox.Stream),
		Remedy: "correct OUTBOX_STREAM; or choose another OUTBOX_SLOT for another stream; or, if the stream was renamed or copied, run `outbox-relay adopt`"}
}

// checkStream refuses a stream that was deleted and created again. A different creation time doesn't prove
// that: nats-server before August 2026 changes the creation time of a stream with one replica when it
// restarts after the stream was updated. So the stream's messages decide.
//
// Source: nats-server issue 8470; seen on 2.10.27, 2.11.17, 2.12.15 and 2.14.0.
func (f Facts) checkStream() error {
	s, cp := f.Stream, f.Checkpoint
	if s == nil || cp.StreamCreated.Equal(s.Created) || s.Begin <= cp.Sequence && (f.Forgotten() == "" || f.older() != nil) {
		return nil
	}
	return f.Outbox.RestartFault(fmt.Sprintf("stream %s was created at %s, but the checkpoint is for one created at %s with more messages of this relay: the stream was deleted and recreated",
		cp.Stream, s.Created, cp.StreamCreated.UTC()), "run `outbox-relay adopt --stream-lost`, which keeps the slot; or, ", nil)
}

// checkLostSlot refuses to recreate a lost slot if the stream has lost messages, too: there is no slot left
// from which their events could be read again.
func (f Facts) checkLostSlot() error {
	if forgotten := f.Forgotten(); forgotten != "" {
		return cmp.Or(f.checkStream(), f.forgot(forgotten))
	}
	return f.checkStream()
}

// noCheckpoint is the fault of a slot without a checkpoint: nobody knows which of its events were
// published.
func (f Facts) noCheckpoint() error {
	sql := fmt.Sprintf("SELECT pg_drop_replication_slot('%s')", f.Outbox.Slot)
	return &fault.Error{What: fmt.Sprintf("slot %s exists and has no checkpoint: it was not made by this relay, or its row in outbox_relay_checkpoints was deleted, so it isn't known which of its events were published", f.Outbox.Slot),
		Remedy: "if nothing needs the slot, " + sql + " and start again: " + allPending, SQL: sql}
}

// forgot is the fault of a stream that has lost messages, if there is no older checkpoint to go back to.
// The operator has to choose.
func (f Facts) forgot(what string) error {
	sql := fmt.Sprintf("UPDATE %s SET stream_sequence = %d, message_id = NULL, unrecorded_bound = 0 WHERE slot = '%s'", f.Outbox.Checkpoints, f.Stream.Last, f.Outbox.Slot)
	return &fault.Error{What: what, SQL: sql, Remedy: "to continue after the stream's end, run `outbox-relay adopt --stream-lost`, or " + sql +
		", and publish the lost events again from their rows: `outbox-relay verify --repair`. With OUTBOX_CONFIRM_DELAY longer than the broker's sync interval the relay sends them again by itself"}
}

// Unmarked returns why the rows don't show what was published; empty: they do.
func (o Outbox) Unmarked() string {
	switch {
	case o.Keep:
		return "with OUTBOX_AFTER_PUBLISH=keep rows carry no publish status"
	case !o.Backfill:
		return "with OUTBOX_BACKFILL=false the relay can't know which of them to leave alone"
	}
	return ""
}

// mayRecreate refuses to recreate the slot if the rows don't show what was published. Otherwise it would
// publish events twice, or rows that were to be left alone.
func (o Outbox) mayRecreate(why string) error {
	if reason := o.Unmarked(); reason != "" {
		return o.RestartFault(why+": events committed since then came through no slot; they are in the table with status 'pending', and "+reason, "", nil)
	}
	return nil
}

// mayPublishMissed refuses to publish missed events from the table if the rows don't show what was
// published.
func (o Outbox) mayPublishMissed(why, remedy, sql string) error {
	if reason := o.Unmarked(); reason != "" {
		return &fault.Error{What: why + ". They are in the table with status 'pending', and " + reason, Remedy: remedy, SQL: sql}
	}
	return nil
}

// allPending says what it means to start without a checkpoint.
const allPending = "this publishes every row that is pending then, even if the stream has it already (OUTBOX_BACKFILL=false leaves them unpublished)"

// RestartFault returns a fault that only Restart fixes, or what remedy suggests before it. remedy ends
// where the text of Restart continues.
func (o Outbox) RestartFault(what, remedy string, cause error) error {
	return &fault.Error{What: what, Remedy: remedy + o.Restart(), SQL: o.restartSQL(), Cause: cause}
}

// Restart returns the last remedy: to start again without slot and checkpoint.
func (o Outbox) Restart() string {
	return fmt.Sprintf("to start over, SELECT pg_drop_replication_slot('%s'); %s: %s", o.Slot, o.forgetSQL(), allPending)
}

// restartSQL returns the statements for that. They also work if the slot is gone.
func (o Outbox) restartSQL() string {
	return fmt.Sprintf("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '%s'; %s", o.Slot, o.forgetSQL())
}

// forgetSQL returns the statement that deletes the checkpoint.
func (o Outbox) forgetSQL() string {
	return fmt.Sprintf("DELETE FROM %s WHERE slot = '%s'", o.Checkpoints, o.Slot)
}
