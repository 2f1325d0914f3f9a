package recovery

import (
	"cmp"
	"fmt"
	"strings"

	"outbox-relay/internal/fault"
	"outbox-relay/sink/route"
)

// checkCluster refuses a checkpoint that neither this cluster nor one of its ancestors has written, and a
// server that is on an older timeline than the checkpoint.
func (f Facts) checkCluster() error {
	cp, server := f.Checkpoint, f.Server
	switch {
	case f.Checkpoint.SystemID != f.Server.SystemID:
		return &fault.Error{
			What: fmt.Sprintf("the checkpoint was written by Postgres cluster %s and this is %s: the database was restored from a dump, upgraded or copied", cp.SystemID, server.SystemID),
			Remedy: "check OUTBOX_POSTGRES_URL, and keep a test copy away from the original's NATS; " +
				"if this is a new outbox, such as another tenant's, give it its own OUTBOX_SLOT, OUTBOX_STREAM and OUTBOX_SOURCE; " +
				"if this cluster replaces the other one, run `outbox-relay adopt` with the credentials of a NATS administrator",
			Shell: "outbox-relay adopt",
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
		return f.Outbox.RestartFault(fmt.Sprintf("the checkpoint was written on timeline %d: the timeline is not in the server's history", cp.Timeline),
			"connect to the server that wrote the checkpoint, or to its successor; if both are gone, ", nil)
	}
	return nil
}

// checkStreamName refuses another stream than the checkpoint's, whose sequences mean nothing there.
func (f Facts) checkStreamName() error {
	if !f.isStreamRenamed() {
		return nil
	}
	if strings.Trim(f.Checkpoint.Stream, `"'`) == f.Outbox.Stream {
		return &fault.Error{
			What:   fmt.Sprintf("the checkpoint belongs to stream %s, whose name includes the quotes, and OUTBOX_STREAM is %s", f.Checkpoint.Stream, f.Outbox.Stream),
			Remedy: fault.KeepQuotesRemedy("OUTBOX_STREAM", f.Checkpoint.Stream),
		}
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
	if s == nil || cp.StreamCreated.Equal(s.Created) || s.Begin <= cp.Sequence && (f.Forgotten() == "" || f.older() != nil || f.rewind() != nil) {
		return nil
	}
	return &fault.Error{What: fmt.Sprintf("stream %s was created at %s, but the checkpoint is for one created at %s with more messages of this relay: "+
		"the stream was deleted and recreated",
		cp.Stream, s.Created, cp.StreamCreated.UTC()), Remedy: fault.MessagesLostRemedy}
}

// checkLostSlot refuses to recreate a lost slot if the stream has lost messages, too, and their rows can't
// replace them: there is no slot left from which their events could be read again.
func (f Facts) checkLostSlot() error {
	if forgotten := f.Forgotten(); forgotten != "" && f.rewind() == nil {
		return cmp.Or(f.checkStream(), f.forgot(forgotten))
	}
	return f.checkStream()
}

// noCheckpoint is the fault of a slot without a checkpoint: nobody knows which of its events were
// published.
func (f Facts) noCheckpoint() error {
	return f.Outbox.RestartFault(fmt.Sprintf("slot %s exists and has no checkpoint: it was not made by this relay, or its row in outbox_relay_checkpoints "+
		"was deleted, so it isn't known which of its events were published", f.Outbox.Slot),
		"check OUTBOX_TABLE and OUTBOX_SCHEMA, or choose another OUTBOX_SLOT; if nothing needs this slot, ", nil)
}

// forgot is the fault of a stream that has lost messages, if neither the slot nor the rows can replace them.
// The operator has to choose.
func (f Facts) forgot(what string) error {
	return &fault.Error{What: what, Remedy: fault.MessagesLostRemedy +
		". Then `outbox-relay verify --repair`, run as the table's owner, publishes the lost events again. " +
		"The relay does that by itself only for its last 10 minutes of messages and while their rows exist, and needs OUTBOX_CONFIRM_DELAY for events that leave no row"}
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
		return o.RestartFault(why+": events committed since then came through no slot; they are in the table with status 'pending', and "+reason,
			checkVariables+"set OUTBOX_BACKFILL=false, and ", nil)
	}
	return nil
}

// mayPublishMissed refuses to publish missed events from the table if the rows don't show what was
// published.
func (o Outbox) mayPublishMissed(why string) error {
	if reason := o.Unmarked(); reason != "" {
		return &fault.Error{What: why + ". They are in the table with status 'pending', and " + reason,
			Remedy: checkVariables + "run `outbox-relay adopt --skip-missed`, which keeps the slot, and then replay the missed rows"}
	}
	return nil
}

// checkVariables begins a remedy whose fault can also come from a wrong URL or variable.
const checkVariables = "check that OUTBOX_POSTGRES_URL and the other variables are the relay's; if they are, "

// RestartFault returns a fault that only Restart fixes, or what remedy suggests before it. remedy ends
// where the text of Restart continues.
func (o Outbox) RestartFault(what, remedy string, cause error) error {
	return &fault.Error{What: what, Remedy: remedy + o.Restart(), Cause: cause}
}

// Restart returns the last remedy: to start again with a new slot.
func (o Outbox) Restart() string {
	return "run `outbox-relay adopt --start-over`, which says which events that loses or repeats, and asks"
}

// isStreamRenamed reports whether the checkpoint names another stream than the configuration. A change of the stream mode
// doesn't count, since a start makes that change by itself.
func (f Facts) isStreamRenamed() bool {
	was := f.Checkpoint.Stream
	now := f.Outbox.Stream
	return was != now && was != route.AnyStream && now != route.AnyStream
}
