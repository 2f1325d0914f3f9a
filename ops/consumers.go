package ops

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/streamview"
)

// Limits of the consumers that are shown.
const (
	listedConsumers  = 100 // in JSON, on the page and in metrics
	printedConsumers = 10
)

// ConsumersStatus lists the durable consumers of our streams.
type ConsumersStatus struct {
	Durable []streamview.Consumer `json:"durable"`           // at most 100, the largest backlog first
	Streams []string              `json:"streams,omitempty"` // whose consumers these are, with OUTBOX_STREAM_MODE=any
	Count   int                   `json:"count"`
	Exact   bool                  `json:"exact"` // false: count is a lower bound
	Error   *string               `json:"error"` // why they can't be listed; null: they were

	denied bool
}

// readConsumers lists the consumers. With sightings, it also reads the next message of each that has made no progress lately.
func (a Admin) readConsumers(ctx context.Context, sightings *streamview.Sightings) ConsumersStatus {
	s := ConsumersStatus{Durable: []streamview.Consumer{}, Exact: true}
	err := a.useEachStream(ctx, func(stream *streamview.Stream) error {
		all, complete, err := stream.Consumers(ctx)
		s.Count, s.Exact, all = s.Count+len(all), s.Exact && complete, all[:min(len(all), listedConsumers)]
		for i := 0; sightings != nil && err == nil && i < len(all); i++ {
			all[i].Stuck, err = stream.FindStuck(ctx, all[i], *sightings)
		}
		if s.Durable = append(s.Durable, all...); a.usesAnyStream() {
			s.Streams = append(s.Streams, stream.Name)
		}
		return err
	})
	streamview.SortConsumers(s.Durable)
	s.Durable, s.Exact = s.Durable[:min(len(s.Durable), listedConsumers)], s.Exact && err == nil
	if err != nil {
		s.Error, s.denied = new(err.Error()), errors.Is(err, streamview.ErrDenied)
	}
	return s
}

// qualifyName adds the stream to a consumer's name if there are several.
func (s *ConsumersStatus) qualifyName(c streamview.Consumer) streamview.Consumer {
	if len(s.Streams) > 1 {
		c.Name += " of stream " + c.Stream
	}
	return c
}

func (s *Status) consumersText(r *report) {
	list := s.Consumers
	switch {
	case list == nil:
		return
	case list.Error != nil:
		r.line("consumers", "%s", *list.Error)
	case list.Count > printedConsumers:
		r.line("consumers", "%s%d durable; those with the largest backlog:", atLeast(list.Exact), list.Count)
	default:
		r.line("consumers", "%s%d durable", atLeast(list.Exact), list.Count)
	}
	for _, c := range list.Durable[:min(len(list.Durable), printedConsumers)] {
		if c = list.qualifyName(c); c.Missing {
			r.line("", "%s: missing, its servers are down", c.Name)
			continue
		}
		activity := "no activity known"
		if c.LastActivity != nil {
			activity = "active " + span(time.Since(*c.LastActivity)) + " ago"
		}
		r.line("", "%s: %s pending, %d unacknowledged, %d redelivered, %s", c.Name, grouped(int64(c.Pending)), c.Unacknowledged, c.Redelivered, activity)
	}
}

// inConsumers returns a finder for the consumers that were listed. describe returns nil for one without that problem.
func inConsumers(describe func(streamview.Consumer) *fault.Error) func(context.Context, *inspection) ([]*fault.Error, error) {
	return func(_ context.Context, in *inspection) (found []*fault.Error, _ error) {
		if list := in.status.Consumers; list != nil {
			for _, c := range list.Durable {
				found = append(found, listOf(describe(list.qualifyName(c)))...)
			}
		}
		return found, nil
	}
}

func describeStuck(c streamview.Consumer) *fault.Error {
	if c.Stuck == nil {
		return nil
	}
	message := fmt.Sprintf("message %d", c.Stuck.Sequence)
	if c.Stuck.ID != "" {
		message += " (event " + c.Stuck.ID + ")"
	}
	f, state := &fault.Error{}, "which it hasn't fetched"
	switch {
	case c.Stuck.Paused:
		state, f.Remedy = "because it is paused", "resume it with `nats consumer resume`, or wait until its pause ends"
	case c.Stuck.Loops:
		state = "which it gets again and again"
	case c.Unacknowledged > 0:
		state = "which it doesn't acknowledge"
	}
	f.What = fmt.Sprintf("consumer %s is stuck at %s since %s UTC, %s; its backlog is %s",
		c.Name, message, c.Stuck.Since.UTC().Format(time.DateTime), state, grouped(int64(c.Pending)+int64(c.Unacknowledged)))
	return f
}

func describeMissing(c streamview.Consumer) *fault.Error {
	if !c.Missing {
		return nil
	}
	return &fault.Error{What: "NATS lists consumer " + c.Name + " as missing: it gets no messages, and its backlog isn't known"}
}
