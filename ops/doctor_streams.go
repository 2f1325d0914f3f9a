package ops

import (
	"context"
	"fmt"
	"strings"
	"time"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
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
	if !e.judge("stream", ours.err) {
		return
	}
	if template := admin.Sink.Stream.Subjects; len(ours.names) == 0 && template != "" { // the first events will go to one of these
		ours.names, _ = e.client.Takers(ctx, template)
	}
	if len(ours.names) == 0 {
		e.warn("stream", &fault.Error{What: noStreamYet + "; the relay creates none", Remedy: route.ErrNoStream.Remedy})
	} else {
		e.ok("stream", "%s", strings.Join(ours.names, ", "))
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

// usualDuplicateWindow is the default of NATS, and outlasts a usual restart or failover.
const usualDuplicateWindow = 2 * time.Minute

func (e *examination) checkSharedStream(ctx context.Context, name string) {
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
