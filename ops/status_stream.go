package ops

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/sink"
)

// readStreams adds our streams to the status. Where other streams can continue, it returns why some events wait.
func (a Admin) readStreams(ctx context.Context, s *Status) (waiting []problem.Problem) {
	if !a.usesAnyStream() {
		s.Stream = a.readStream(ctx, a.Sink.Stream)
		return nil
	}
	ours := a.listStreams(ctx)
	if s.Stream, s.Streams = (StreamStatus{Name: route.AnyStream}), []StreamStatus{}; ours.err != nil {
		s.Stream.Error = new(ours.err.Error())
		s.Stream.isUnreadable = route.IsUnreadable(ours.err)
	}
	for _, name := range ours.unreadable {
		s.Streams = append(s.Streams, StreamStatus{Name: name, Error: new(streamUnreadable), isUnreadable: true})
	}
	faults := listOf(ours.findObstacle(true))
	for _, name := range ours.names {
		stream := a.readStream(ctx, sink.StreamConfig{Name: name})
		if s.Streams, faults = append(s.Streams, stream), append(faults, listOf(stream.fault)...); stream.Error != nil {
			faults = append(faults, &fault.Error{What: *stream.Error, Remedy: "run `outbox-relay doctor`; the events of this stream wait in the slot"})
		}
	}
	mayTakeEvents := func(stream StreamStatus) bool {
		return stream.isUnreadable || stream.fault == nil && stream.Error == nil
	}
	if len(faults) > 0 && !slices.ContainsFunc(s.Streams, mayTakeEvents) {
		s.Stream.fault, faults = faults[0], faults[1:] // no stream takes events
	}
	for _, f := range faults {
		advised := *f
		advised.Remedy += "; " + fault.RestartRepeats
		waiting = append(waiting, problem.FromFault(problem.EventWaits, &advised))
	}
	return waiting
}

// readStream asks the stream's leader, for a few seconds at most. That NATS does not answer is a part of
// the result.
func (a Admin) readStream(ctx context.Context, stream sink.StreamConfig) StreamStatus {
	s := StreamStatus{Name: stream.Name}
	limited, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	usage, err := a.usage(limited, stream)
	if err != nil {
		s.Error, s.isMissing = new(err.Error()), errors.Is(err, sink.ErrNoStream)
		if errors.Is(err, context.DeadlineExceeded) {
			*s.Error = fmt.Sprintf("NATS does not answer within %s: check that it is running and that OUTBOX_NATS_URL is right", streamTimeout)
		}
		return s
	}
	s.LastSequence, s.Messages, s.Bytes = &usage.Last, &usage.Messages, &usage.Bytes
	s.sharedSubject = usage.SharedSubject
	if usage.Fault != nil {
		s.fault = fault.Of(usage.Fault)
		s.Fault = &s.fault.What
	}
	return s
}

// usage connects to NATS for one question. It logs nothing: an error is shown in the status.
func (a Admin) usage(ctx context.Context, stream sink.StreamConfig) (sink.Usage, error) {
	client, err := sink.Connect(ctx, a.Sink, slog.New(slog.DiscardHandler))
	if err != nil {
		return sink.Usage{}, err
	}
	defer client.Close()
	return client.Usage(ctx, stream)
}
