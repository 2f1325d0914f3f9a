// Package locate finds single events for the operator: their rows, their messages, and how far consumers are with them.
// Every search is bounded.
package locate

import (
	"context"
	"encoding/hex"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/sink/streamview"
)

// Result is the output of `show --json`. Its names are stable.
type Result struct {
	// ConsumersAhead has the recorded consumers that skip messages. The caller sets it before AddMessages.
	ConsumersAhead []provenance.ConsumerAhead `json:"-"`

	Events []*Event `json:"events"` // oldest first
	Notes  []string `json:"notes"`  // limits that the search has met

	readings    []reading // of an id that has no row
	repeats     bool      // see streamview.Clues
	aggregateID string    // that has no rows
	maxContent  int       // see Rows.MaxContent
}

// Event is one event.
type Event struct {
	ID        string                `json:"id"`
	Row       *Row                  `json:"row"`     // null if it was deleted, or never existed
	Message   *Message              `json:"message"` // null if it was not located, which doesn't mean that it is missing
	Consumers []streamview.Delivery `json:"consumers"`

	clues streamview.Clues
}

// Row is an event's row, or the record of a parked event without one.
type Row struct {
	Table         string    `json:"table"`
	State         string    `json:"state"`            // pending, scheduled, published, parked, kept, or the table's unknown status
	Reason        string    `json:"reason,omitempty"` // why it is parked
	AggregateType string    `json:"aggregate_type,omitempty"`
	AggregateID   string    `json:"aggregate_id,omitempty"`
	EventType     string    `json:"event_type,omitempty"`
	CreatedAt     time.Time `json:"created_at,omitzero"`
	DueAt         time.Time `json:"due_at,omitzero"`
	PublishedAt   time.Time `json:"published_at,omitzero"`
	Headers       string    `json:"headers,omitempty"`
	Payload       string    `json:"payload,omitempty"`
}

// Message is an event's message.
type Message struct {
	Stream   string              `json:"stream"`
	Sequence uint64              `json:"sequence"`
	Subject  string              `json:"subject"`
	StoredAt time.Time           `json:"stored_at"`
	Replay   string              `json:"replay,omitempty"` // the name of the run
	Headers  map[string][]string `json:"headers,omitempty"`
	Payload  string              `json:"payload,omitempty"`
}

const (
	maxEvents   = 20 // of one aggregate
	searchLimit = 700 * time.Millisecond
)

// formatContent returns text as it is, and other bytes in hex. It cuts content after maxBytes.
func formatContent(content []byte, maxBytes int) string {
	shown := content
	ellipsis := ""
	if len(content) > maxBytes {
		shown = content[:maxBytes]
		ellipsis = "…"
	}
	if !utf8.Valid(content) {
		return `\x` + hex.EncodeToString(shown) + ellipsis
	}
	return string(shown) + ellipsis
}

// AddMessages looks for the messages of the rows or, if no row was found, for messages alone. It can be called for one stream after another.
func (r *Result) AddMessages(ctx context.Context, stream *streamview.Stream) error {
	info, err := stream.Info(ctx)
	if err != nil {
		return err
	}
	stream = stream.ProtectingLeafLink().Keeping(r.maxContent)
	subjects := streamview.NewSubjectCounts(stream.CountBySubject(ctx, info))
	consumers, complete, err := stream.Consumers(ctx)
	if err != nil {
		r.Notes = append(r.Notes, err.Error())
	} else if !complete {
		r.Notes = append(r.Notes, "The list of consumers is incomplete.")
	}
	deadline := time.Now().Add(searchLimit)
	sought, found, err := r.locate(ctx, stream, info, deadline)
	for i, m := range found {
		r.setMessage(sought[i], stream.Name, m, consumers, subjects)
	}
	return err
}

// locate returns events with their messages, which can be nil. It adds the events of messages without a row to the result.
func (r *Result) locate(ctx context.Context, stream *streamview.Stream, info jetstream.StreamInfo, deadline time.Time) ([]*Event, []*streamview.Message, error) {
	if known := len(r.Events); known == 0 || r.Events[0].Row == nil {
		found, err := r.locateWithoutRow(ctx, stream, info, deadline)
		for _, m := range found {
			r.Events = append(r.Events, &Event{ID: m.EventID()})
		}
		return r.Events[known:], found, err
	}
	sought := slices.DeleteFunc(slices.Clone(r.Events), func(e *Event) bool { return e.Row.State == "parked" || e.Message != nil })
	clues := make([]streamview.Clues, len(sought))
	for i, e := range sought {
		clues[i] = e.clues
	}
	found, err := stream.Locate(ctx, info, deadline, clues...)
	return sought, found, err
}

func (r *Result) locateWithoutRow(ctx context.Context, stream *streamview.Stream, info jetstream.StreamInfo, deadline time.Time) ([]*streamview.Message, error) {
	if r.aggregateID != "" {
		r.Notes = slices.Compact(append(r.Notes, "No row of this aggregate was found, so only messages near the stream's end were searched."))
		return stream.LocateAggregate(ctx, info, r.aggregateID, maxEvents, deadline)
	}
	for _, reading := range r.readings {
		switch found, err := stream.Locate(ctx, info, deadline, streamview.Clues{ID: reading.id, Run: reading.run, Repeats: r.repeats}); {
		case err != nil:
			return nil, err
		case found[0] != nil:
			return found, nil
		}
	}
	return nil, nil
}

func (r *Result) setMessage(e *Event, stream string, m *streamview.Message, consumers []streamview.Consumer, subjects *streamview.SubjectCounts) {
	if m == nil {
		return
	}
	e.Message = &Message{Stream: stream, Sequence: m.Sequence, Subject: m.Subject, StoredAt: m.Stored.UTC(), Replay: m.Run(), Headers: m.Header,
		Payload: formatContent(m.Payload, r.maxContent)}
	for _, c := range consumers {
		if c.Accepts(m.Subject) {
			e.Consumers = append(e.Consumers, r.describeDelivery(c, m, subjects))
		}
	}
}

func (r *Result) describeDelivery(c streamview.Consumer, m *streamview.Message, subjects *streamview.SubjectCounts) streamview.Delivery {
	delivery := c.DeliveryOf(m, subjects)
	for _, ahead := range r.ConsumersAhead {
		if ahead.IsAbout(c) && ahead.First <= m.Sequence && m.Sequence <= ahead.Last && delivery.State != "waiting" {
			delivery.State = "passed"
			delivery.Text = "skipped: the consumer's position was already beyond this sequence when the message was stored"
		}
	}
	return delivery
}
