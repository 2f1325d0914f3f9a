package ops

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"outbox-relay/internal/fault"
	"outbox-relay/sink"
)

// readStream asks the stream's leader, for a few seconds at most. That NATS does not answer is a part of
// the result.
func (a Admin) readStream(ctx context.Context) StreamStatus {
	s := StreamStatus{Name: a.Sink.Stream.Name}
	limited, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	usage, err := a.usage(limited)
	if err != nil {
		s.Error = new(err.Error())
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
func (a Admin) usage(ctx context.Context) (sink.Usage, error) {
	client, err := sink.Connect(ctx, a.Sink, slog.New(slog.DiscardHandler))
	if err != nil {
		return sink.Usage{}, err
	}
	defer client.Close()
	return client.Usage(ctx, a.Sink.Stream)
}
