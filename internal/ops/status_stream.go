package ops

import (
	"context"
	"errors"
	"slices"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/sink"
)

// readStreams fills in our streams and their consumers. That NATS does not answer is a part of the result.
func (s *Status) readStreams(ctx context.Context, f *facts.Set) {
	usages, err := f.Usages(ctx)
	s.Stream = StreamStatus{Name: f.Settings.Sink().Stream.Name}
	if f.Settings.UsesAnyStream() {
		routes, _ := f.Routes(ctx) // Usages has the same error
		s.Streams = listStreams(routes, usages)
	} else if err == nil {
		s.Stream = newStreamStatus(usages[0])
	}
	if err != nil {
		s.Stream.Error = new(err.Error())
	}
	if s.Stream.Error == nil {
		consumers, err := f.Consumers(ctx)
		s.Consumers = newConsumersStatus(consumers, err, f.Settings.UsesAnyStream())
	}
}

func listStreams(routes facts.Routes, usages []facts.Usage) []StreamStatus {
	streams := []StreamStatus{}
	for _, name := range routes.Unreadable {
		streams = append(streams, StreamStatus{Name: name, Error: new(checks.StreamUnreadable)})
	}
	for _, usage := range usages {
		if slices.Contains(routes.Names, usage.Name) {
			streams = append(streams, newStreamStatus(usage))
		}
	}
	return streams
}

func newStreamStatus(u facts.Usage) StreamStatus {
	switch {
	case errors.Is(u.Err, sink.ErrNoStream):
		return StreamStatus{Name: u.Name, Error: new("stream " + u.Name + " does not exist")}
	case u.Err != nil:
		return StreamStatus{Name: u.Name, Error: new(u.Err.Error())}
	}
	s := StreamStatus{Name: u.Name, LastSequence: &u.Usage.Last, Messages: &u.Usage.Messages, Bytes: &u.Usage.Bytes}
	if u.Usage.Fault != nil {
		s.Fault = &fault.Of(u.Usage.Fault).What
	}
	return s
}
