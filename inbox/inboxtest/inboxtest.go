// Package inboxtest tests a handler of the inbox without NATS, and without the inbox's tables.
package inboxtest

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"time"

	"github.com/nats-io/nats.go"

	"outbox-relay/inbox"
)

// Row is an outbox's row, as the application inserts it.
type Row struct {
	// ID defaults to a random one.
	ID            string
	AggregateType string
	// AggregateID is optional.
	AggregateID string
	EventType   string
	// Payload is encoded as JSON. For a payload that is JSON already, use a [json.RawMessage].
	Payload any
	// Headers are optional, such as traceparent.
	Headers map[string]string
}

// Handle calls a handler with the event of a row, and returns the handler's error. tx can be a transaction of any driver or ORM.
// Handle neither commits it nor rolls it back, so the test can read the effects, and then discard them.
func Handle[Tx any](ctx context.Context, tx Tx, do func(context.Context, Tx, inbox.Event) error, row Row) error {
	event, err := NewEvent(row)
	if err != nil {
		return err
	}
	return do(ctx, tx, event)
}

// NewEvent returns the event that a row becomes with the relay's defaults. It suits a handler for a whole batch.
func NewEvent(row Row) (inbox.Event, error) {
	payload, err := json.Marshal(row.Payload)
	if err != nil {
		return inbox.Event{}, fmt.Errorf("encode the payload: %w", err)
	}
	id := cmp.Or(row.ID, "event_"+rand.Text())
	values := map[string]string{
		"ce-specversion":     "1.0",
		"ce-id":              id,
		"ce-source":          "/test/outbox_relay",
		"ce-type":            row.EventType,
		"ce-aggregatetype":   row.AggregateType,
		"ce-subject":         row.AggregateID,
		"ce-time":            time.Now().UTC().Format(time.RFC3339Nano),
		"ce-datacontenttype": "application/json",
		"content-type":       "application/json",
	}
	maps.Copy(values, row.Headers)
	header := nats.Header{}
	for name, value := range values {
		if value != "" {
			header.Set(name, value)
		}
	}
	return inbox.Event{
		Source:  header.Get("ce-source"),
		ID:      id,
		Type:    row.EventType,
		Data:    payload,
		Header:  header,
		Subject: "events." + row.AggregateType + "." + row.EventType,
	}, nil
}
