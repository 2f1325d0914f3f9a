// Package inbox keeps the names of version 1.1.0, when the inbox was code to copy. New programs import outbox-relay/inbox.
package inbox

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"outbox-relay/inbox"
)

type (
	// Consumer is [inbox.Consumer]. Call [inbox.Install] before you run it.
	Consumer = inbox.Consumer
	// Event is [inbox.Event].
	Event = inbox.Event
)

// ErrMalformed is [inbox.ErrMalformed].
var ErrMalformed = inbox.ErrMalformed

// EventID calls [inbox.EventID].
func EventID(header nats.Header) string { return inbox.EventID(header) }

// Record calls [inbox.Consumer.Record].
func Record(ctx context.Context, tx pgx.Tx, consumer string, e Event) (isNew bool, err error) {
	return (&Consumer{Name: consumer}).Record(ctx, tx, e)
}
