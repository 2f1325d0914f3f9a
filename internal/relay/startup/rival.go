package startup

// This file detects a "rival": another database that publishes to our stream. It can be an unrelated outbox, or the database
// from which ours was cloned.
//
// Checking the owner in the stream's metadata is not enough: tools can drop metadata, and a clone has the same identity as its
// original. So a relay that is new to the stream also reads the messages, and stops if it finds one from a rival. An
// established relay doesn't stop for such messages, since anybody can forge them.

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

const (
	// retiredAfter is how long another outbox must have been silent before a first run takes over its stream.
	retiredAfter = 10 * time.Minute
	// originalSilence is how long the relay of a cloned or promoted database watches the stream for events from the original
	// database. If none arrives, the original counts as stopped.
	originalSilence = 15 * time.Second
)

// CheckStreamUnused refuses a first start if another outbox has published to the stream within retiredAfter. It skips the check
// if the stream's metadata names an owner.
func CheckStreamUnused(ctx context.Context, e *endpoints.Conns, stream sink.Stream) error {
	if stream.Owned {
		return nil
	}
	config := e.Config.Sink(e.System).Stream
	last, err := e.Client.LastWithOrigin(ctx, stream)
	if err != nil || last == nil || last.Origin == config.Origin() {
		return err
	}
	retired := last.StoredAt.Add(retiredAfter + time.Second)
	if time.Now().After(retired) {
		e.Report.Log.Warn("the stream's last event is from another outbox: taking the stream over", "stream", stream.Name, "sequence", last.Sequence,
			"remedy", "if that outbox is still in use, give each outbox its own stream; or, on both relays, "+route.SetAny)
		return nil
	}
	return &fault.Error{What: describeRival(stream, *last),
		Remedy: fmt.Sprintf("set %s; or, on both relays, %s; or, if that outbox is retired, start again after %s",
			config.Own, route.SetAny, retired.UTC().Format(time.RFC3339))}
}

func describeRival(stream sink.Stream, m window.Message) string {
	return fmt.Sprintf("another outbox publishes to stream %s (message %d): one stream has one relay", stream.Name, m.Sequence)
}

// checkRivals returns an error if another database publishes to our stream. It examines the messages that matched none of our events.
//
// If this relay has never published, it looks for messages from another outbox. If our database may be a clone, it looks for
// messages from the original.
func checkRivals(ctx context.Context, e *endpoints.Conns, a acquisition, m matching, seen arrivals) error {
	lineage := a.lineage
	if i := slices.IndexFunc(m.found.Unmatched, lineage.isFromOtherOutbox); i >= 0 && m.isNewcomer {
		return otherOutboxFault(e, m.found.Unmatched[i])
	}
	if !a.slot.past.Streamed && lineage.mayBeCopy() && slices.ContainsFunc(m.found.Unmatched, lineage.isFromTwin) {
		return awaitSilentOriginal(ctx, e, lineage, seen)
	}
	return nil
}

// hasPublished reports whether the checkpoint or the stream shows an event of this relay.
func hasPublished(cp record.Checkpoint, found window.Found) bool {
	return cp.Position.Ordinal > 0 || cp.MessageID != "" || cp.Backfilled > 0 || found.Proved > 0
}

// otherOutboxFault returns the error for a new relay that finds another outbox's messages in its stream. The error never
// suggests dropping the slot, since that would lose events.
func otherOutboxFault(e *endpoints.Conns, m window.Message) error {
	return &fault.Error{What: describeRival(e.Stream, m),
		Remedy: fmt.Sprintf("on both relays, %s; or set %s, and run `outbox-relay adopt --stream-end`; if that outbox is retired, only run that command",
			route.SetAny, e.Config.Sink(e.System).Stream.Own)}
}

// arrivals tracks the messages that another copy of this database adds to the stream during a start.
type arrivals struct {
	// after is the sequence up to which the stream has been read.
	after uint64
	// latest is when a message from the other database was last found. Initially it is when the stream was first read.
	latest time.Time
}

// awaitSilentOriginal runs after our database was cloned or promoted, and checks that the original database has stopped
// publishing. It returns nil once the original has been silent for long enough (originalSilence).
//
// Messages from just before a failover may still be in transit. So during an initial grace period, a new message only restarts
// the wait. After that period, a new message causes an error, since the original must still be running.
func awaitSilentOriginal(ctx context.Context, e *endpoints.Conns, l lineage, seen arrivals) error {
	e.Report.Log.Info("the stream has events that this database lacks: checking that no other database publishes them", "duration", originalSilence)
	defer reportPause(e, "another database may still publish to the stream", originalSilence)()
	for allLanded := false; ; {
		asked := time.Now()
		twin, err := seen.readNew(ctx, e, l)
		switch {
		case err != nil:
			return err
		case twin != nil && allLanded:
			return refuseCopy(e, fmt.Sprintf("another copy of this database still publishes to stream %s (message %d)", e.Stream.Name, twin.Sequence))
		case asked.Sub(seen.latest) >= originalSilence:
			return nil
		}
		allLanded = asked.After(e.Client.Landing())
		if err := wait.For(ctx, time.Second); err != nil {
			return err
		}
	}
}

// arrivalSample is how many of the newest messages readNew reads at most.
const arrivalSample = 1024

// readNew returns a message that another copy of this database has published since the last call, or nil.
func (a *arrivals) readNew(ctx context.Context, e *endpoints.Conns, l lineage) (*window.Message, error) {
	config := e.Config.Sink(e.System).Stream
	config.Create = false
	stream, err := e.Client.OpenStream(ctx, config)
	if err != nil {
		return nil, err
	}
	tail, err := e.Client.Tail(ctx, stream, max(a.after, stream.Last-min(stream.Last, arrivalSample)), arrivalSample)
	a.after = max(a.after, stream.Last)
	i := slices.IndexFunc(tail, l.isFromTwin)
	if i < 0 {
		return nil, err
	}
	a.latest = time.Now()
	return &tail[i], nil
}
