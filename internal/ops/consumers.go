package ops

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"

	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/sink/streamview"
)

// printedConsumers bounds the consumers in the text of status.
const printedConsumers = 10

// ConsumersStatus lists the durable consumers of our streams, except consumers that read only other publishers' subjects.
type ConsumersStatus struct {
	Durable []streamview.Consumer `json:"durable"`           // at most 100: see streamview.SortConsumers
	Streams []string              `json:"streams,omitempty"` // whose consumers these are, with OUTBOX_STREAM_MODE=any
	Count   int                   `json:"count"`
	Exact   bool                  `json:"exact"` // false: count is a lower bound
	Error   *string               `json:"error"` // why they can't be listed; null: they were
}

func newConsumersStatus(c facts.Consumers, err error, usesAnyStream bool) *ConsumersStatus {
	s := &ConsumersStatus{Durable: append([]streamview.Consumer{}, c.Shown()...), Count: c.Count, Exact: c.IsExact}
	if usesAnyStream {
		s.Streams = c.Streams
	}
	if err != nil {
		s.Error = new(err.Error())
	}
	return s
}

// listConsumers doesn't look for stuck ones.
func (a Admin) listConsumers(ctx context.Context, lags *streamview.LagMeter) (consumers facts.Consumers, _ error) {
	routes, err := a.findRoutes(ctx)
	if err != nil {
		return consumers, err
	}
	err = a.useStream(ctx, func(view *streamview.Stream) (err error) {
		consumers, err = routes.ListConsumers(ctx, view, nil, nil)
		lags.Measure(ctx, view, consumers.Shown())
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
		r.line("consumers", "%s%d durable; those with a problem, or with the largest backlog:", figure.AtLeast(list.Exact), list.Count)
	default:
		r.line("consumers", "%s%d durable", figure.AtLeast(list.Exact), list.Count)
	}
	for _, c := range list.Durable[:min(len(list.Durable), printedConsumers)] {
		c.Name = facts.NameConsumer(c, list.Streams)
		if c.Missing {
			r.line("", "%s: missing, its servers don't answer", c.Name)
			continue
		}
		r.line("", "%s: %s", c.Name, describeConsumer(c))
	}
}

func describeConsumer(c streamview.Consumer) string {
	parts := []string{fmt.Sprintf("%s pending, %d unacknowledged, %d redelivered", humanize.Comma(int64(c.Pending)), c.Unacknowledged, c.Redelivered)}
	if c.LagSeconds != nil && *c.LagSeconds > 0 {
		parts = append(parts, figure.Span(time.Duration(*c.LagSeconds*float64(time.Second)))+" behind")
	}
	if c.DeadLetters != nil && c.DeadLetters.Count > 0 {
		parts = append(parts, english.Plural(c.DeadLetters.Count, "dead letter", ""))
	}
	if c.LastActivity == nil {
		parts = append(parts, "no activity known")
	} else {
		parts = append(parts, "active "+figure.Span(time.Since(*c.LastActivity))+" ago")
	}
	return strings.Join(parts, ", ")
}
