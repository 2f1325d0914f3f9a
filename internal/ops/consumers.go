package ops

import (
	"context"
	"time"

	"github.com/dustin/go-humanize"

	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/sink/streamview"
)

const (
	// listedConsumers bounds the consumers in JSON, on the page and in metrics. It doesn't apply to the checks.
	listedConsumers = 100
	// printedConsumers bounds the consumers in the text of status.
	printedConsumers = 10
)

// ConsumersStatus lists the durable consumers of our streams, except consumers that read only other publishers' subjects.
type ConsumersStatus struct {
	Durable []streamview.Consumer `json:"durable"`           // at most 100: see streamview.SortConsumers
	Streams []string              `json:"streams,omitempty"` // whose consumers these are, with OUTBOX_STREAM_MODE=any
	Count   int                   `json:"count"`
	Exact   bool                  `json:"exact"` // false: count is a lower bound
	Error   *string               `json:"error"` // why they can't be listed; null: they were
}

func newConsumersStatus(c facts.Consumers, err error, usesAnyStream bool) *ConsumersStatus {
	s := &ConsumersStatus{Durable: append([]streamview.Consumer{}, c.Listed[:min(len(c.Listed), listedConsumers)]...), Count: c.Count, Exact: c.IsExact}
	if usesAnyStream {
		s.Streams = c.Streams
	}
	if err != nil {
		s.Error = new(err.Error())
	}
	return s
}

// listConsumers doesn't look for stuck ones.
func (a Admin) listConsumers(ctx context.Context) (consumers facts.Consumers, _ error) {
	routes, err := a.findRoutes(ctx)
	if err != nil {
		return consumers, err
	}
	err = a.useStream(ctx, func(view *streamview.Stream) (err error) {
		consumers, err = routes.ListConsumers(ctx, view, nil)
		return err
	})
	return consumers, err
}

func (s *Status) consumersText(r *report) {
	list := s.Consumers
	switch {
	case list == nil:
		return
	case list.Error != nil:
		r.line("consumers", "%s", *list.Error)
	case list.Count > printedConsumers:
		r.line("consumers", "%s%d durable; those without progress, or with the largest backlog:", figure.AtLeast(list.Exact), list.Count)
	default:
		r.line("consumers", "%s%d durable", figure.AtLeast(list.Exact), list.Count)
	}
	for _, c := range list.Durable[:min(len(list.Durable), printedConsumers)] {
		c.Name = facts.NameConsumer(c, list.Streams)
		if c.Missing {
			r.line("", "%s: missing, its servers don't answer", c.Name)
			continue
		}
		activity := "no activity known"
		if c.LastActivity != nil {
			activity = "active " + figure.Span(time.Since(*c.LastActivity)) + " ago"
		}
		r.line("", "%s: %s pending, %d unacknowledged, %d redelivered, %s", c.Name, humanize.Comma(int64(c.Pending)), c.Unacknowledged, c.Redelivered, activity)
	}
}
