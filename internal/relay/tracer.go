package relay

import (
	"bytes"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/header"
	"outbox-relay/sink/message"
)

// Tracer gets each event that is done and whose row has a traceparent. Done must not block: for a stored
// event it is called with the chain's lock held.
type Tracer interface {
	Done(Done)
}

// Done is an event that the stream has acknowledged, or that was parked. The tracer may read Event only
// until the call returns, and has to copy what it keeps.
type Done struct {
	Event    *event.Event
	Subject  string // of the message; empty if the event can't have one
	Stream   string
	Sequence uint64    // in the stream; 0: it was parked
	Reason   string    // why it was parked; empty: it was stored
	Sent     time.Time // when it was sent; zero: it was not
	At       time.Time // when it was acknowledged or parked
}

// traceparent is the name of the header as JSON has it.
var traceparent = []byte(`"traceparent"`)

// mentionsTraceparent reports whether JSON has that name, in any letter case. The search spares most events a parser.
func mentionsTraceparent(headers []byte) bool {
	for i := 0; i+len(traceparent) <= len(headers); i++ {
		if headers[i] == '"' && bytes.EqualFold(headers[i:i+len(traceparent)], traceparent) {
			return true
		}
	}
	return false
}

// tracing is a tracer with what it needs to know about the messages.
type tracing struct {
	tracer  Tracer     // nil: none
	onDone  func(Done) // nil: none
	message message.Config
}

// Done implements pipeline.Tracer. It passes every event to onDone, and one that is traced to the tracer.
func (t *tracing) Done(e *event.Event, stream string, sequence uint64, sent, at time.Time, reason string) {
	describe := func(e *event.Event) Done {
		return Done{Event: e, Subject: message.Subject(t.message, e), Stream: stream, Sequence: sequence, Reason: reason, Sent: sent, At: at}
	}
	if t.onDone != nil {
		t.onDone(describe(e))
	}
	if t.tracer == nil {
		return
	}
	if e = header.AsObject(&t.message.Columns, e); mentionsTraceparent(e.Headers) {
		t.tracer.Done(describe(e))
	}
}
