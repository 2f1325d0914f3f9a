package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/streamview"
	"outbox-relay/sink"
)

// checkOurStreams makes the checks of streams for OUTBOX_STREAM_MODE=any. Those of one stream come once for each, and begin with its name.
func (e *examination) checkOurStreams(ctx context.Context) {
	if e.sql == nil || !e.table {
		e.skip("the streams are found by the rows, which can't be read", "stream")
		return
	}
	admin := e.newAdmin()
	ours := admin.listStreams(ctx)
	e.checkAggregateID()
	if route.IsUnreadable(ours.err) {
		e.checkWithoutJetStream(ctx, ours)
		return
	}
	if !e.judge("stream", ours.err) {
		return
	}
	if template := admin.Sink.Stream.Subjects; len(ours.names) == 0 && template != "" { // the first events will go to one of these
		ours.names, _ = e.client.Takers(ctx, template)
	}
	if names := slices.Concat(ours.names, ours.unreadable); len(names) == 0 {
		e.warn("stream", &fault.Error{What: noStreamYet + "; the relay creates none", Remedy: route.ErrNoStream.Remedy})
	} else {
		e.ok("stream", "%s", strings.Join(names, ", "))
	}
	for _, name := range ours.unreadable {
		e.skip(name+": "+streamUnreadable, "stream_retention")
	}
	e.checkRowSubjects("stream_subjects", ours)
	e.checkMayPublish(ctx, ours.samples)
	for _, name := range ours.names {
		first := len(e.checks)
		e.checkSharedStream(ctx, name)
		for i := first; i < len(e.checks); i++ {
			e.checks[i].Found = name + ": " + e.checks[i].Found
		}
	}
	if e.stream != nil {
		e.checkAccount(ctx, e.stream.Config.Replicas)
	}
}

// streamUnreadable says what follows if the relay's user can't read a stream.
const streamUnreadable = "its settings can't be read, so with interest retention it drops events that have no consumer yet"

// checkWithoutJetStream makes the checks that are left for a user who can only publish.
func (e *examination) checkWithoutJetStream(ctx context.Context, ours ourStreams) {
	if errors.Is(ours.err, streamview.ErrDenied) {
		e.skip("the relay works without this check: "+ours.err.Error(), "stream")
	} else {
		e.warn("stream", &fault.Error{What: "JetStream doesn't answer here, so events need an import or a leaf node to reach a stream (" + ours.err.Error() + ")",
			Remedy: "unless that is your setup, check OUTBOX_NATS_URL and OUTBOX_NATS_DOMAIN, and start nats-server with -js"})
	}
	e.skip("the streams can't be read", "account", "stream_subjects", "stream_limits", "stream_message_size", "stream_durability", "duplicate_window")
	e.skip("the stream: "+streamUnreadable, "stream_retention")
	e.checkMayPublish(ctx, ours.samples)
}

// checkAggregateID warns of a table whose events all wait for each other.
func (e *examination) checkAggregateID() {
	const name = "aggregate_id"
	if columns := e.Config.Table.Columns; !columns.AsIs || columns.Names[name] != "" {
		e.ok(name, "each aggregate gets one event per round trip to NATS; rows without an aggregate id count as one")
		return
	}
	e.warn(name, &fault.Error{What: "the table has no aggregate id, so the relay sends one event per round trip to NATS " +
		"(at most 500 per second at 2 ms), and an event that waits holds up all others",
		Remedy: "if that is too slow, set OUTBOX_COLUMN_AGGREGATE_ID to the column within whose values the order matters"})
}

// usualDuplicateWindow is the default of NATS, and outlasts a usual restart or failover.
const usualDuplicateWindow = 2 * time.Minute

func (e *examination) checkSharedStream(ctx context.Context, name string) {
	if err := e.client.TryInfo(ctx, name); errors.As(err, new(*sink.DeniedError)) {
		e.skip(streamUnreadable, "stream_retention")
		return
	}
	described, err := e.client.Describe(ctx, sink.StreamConfig{Name: name})
	if !e.judge("stream_kind", err) {
		return
	}
	e.stream, described.Faults = &described, sink.StreamFaults{}
	if system, slot := described.Owner(); slot != "" && (system != e.system.ID || slot != e.Config.Table.Slot) {
		e.warn("stream_owner", &fault.Error{What: fmt.Sprintf("another relay has created it (slot %s of Postgres cluster %s)", slot, system),
			Remedy: "if that relay is in use, give it OUTBOX_STREAM_MODE=any, too"})
	}
	e.checkStreamLimits()
	e.checkDurability()
	if window := described.Config.Duplicates; window < usualDuplicateWindow {
		e.warn("duplicate_window", &fault.Error{What: fmt.Sprintf("%s: events can repeat after a crash or an outage that takes longer", window),
			Remedy: "raise duplicate_window to 2m or more where the stream is declared, and let consumers drop repeats by ce-id"})
	} else {
		e.ok("duplicate_window", "%s: JetStream drops repeats within that time", window)
	}
}
