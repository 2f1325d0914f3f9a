package ops

import (
	"context"
	"errors"
	"time"

	"outbox-relay/internal/streamview"
)

// Limits of the consumers that are shown.
const (
	listedConsumers  = 100 // in JSON, on the page and in metrics
	printedConsumers = 10
)

// ConsumersStatus lists the stream's durable consumers.
type ConsumersStatus struct {
	Durable []streamview.Consumer `json:"durable"` // at most 100, the largest backlog first
	Count   int                   `json:"count"`
	Exact   bool                  `json:"exact"` // false: count is a lower bound
	Error   *string               `json:"error"` // why they can't be listed; null: they were

	denied bool
}

func (a Admin) readConsumers(ctx context.Context) ConsumersStatus {
	s := ConsumersStatus{Durable: []streamview.Consumer{}}
	err := a.useStream(ctx, func(stream *streamview.Stream) error {
		all, complete, err := stream.Consumers(ctx)
		s.Durable, s.Count, s.Exact = append(s.Durable, all[:min(len(all), listedConsumers)]...), len(all), complete
		return err
	})
	if err != nil {
		s.Error, s.denied = new(err.Error()), errors.Is(err, streamview.ErrDenied)
	}
	return s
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
		activity := "no activity known"
		if c.LastActivity != nil {
			activity = "active " + span(time.Since(*c.LastActivity)) + " ago"
		}
		r.line("", "%s: %s pending, %d unacknowledged, %d redelivered, %s", c.Name, grouped(int64(c.Pending)), c.Unacknowledged, c.Redelivered, activity)
	}
}
