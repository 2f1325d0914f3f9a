package inbox

import (
	"cmp"
	"encoding/json"
	"errors"
	"regexp"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

// ErrMalformed says that an event can never be handled. If the handler returns an error that wraps it, the event becomes a dead letter
// at once.
var ErrMalformed = errors.New("malformed event")

// Event is what a handler gets. Source, ID and Version are its key in the inbox. For an effect outside the database, pass them on as an
// idempotency key.
type Event struct {
	// Source names the outbox, since two that share a stream can have the same ids.
	Source string
	// ID is the id of the outbox's row. It is the same each time that the event comes, also in a replay.
	ID string
	// Version changes when a row is published again with different content. It is empty unless the relay has OUTBOX_FOLLOW=rows.
	Version string
	// Type is the event's type. It is empty if the relay has OUTBOX_HEADERS=minimal.
	Type string
	// Data is the payload. The inbox doesn't check that it is JSON.
	Data json.RawMessage
	// Header has all headers of the message, such as traceparent.
	Header nats.Header
	// Subject is the subject of the message.
	Subject string
}

// Result says how an attempt at an event has ended. It suits a metric's label.
type Result string

const (
	// ResultHandled means that the event's effect is committed.
	ResultHandled Result = "handled"
	// ResultRepeat means that the inbox had the event already, so the handler wasn't called.
	ResultRepeat Result = "repeat"
	// ResultFailed means that the attempt was rolled back, and the event will be tried again.
	ResultFailed Result = "failed"
	// ResultDeadLetter means that the event is in the table dead_letters: it was just saved there, or its retry has failed.
	ResultDeadLetter Result = "dead_letter"
	// ResultFollower means that a dead letter has the event's order key. The event was saved to wait for it, and the handler wasn't called.
	ResultFollower Result = "follower"
)

// Outcome describes one attempt at an event, for [Consumer.OnOutcome].
type Outcome struct {
	// Result says how the attempt has ended.
	Result Result
	// Event is the event of the attempt.
	Event Event
	// Err is why the attempt has failed. It is nil unless the result is ResultFailed or ResultDeadLetter.
	Err error
	// Duration is how long the transaction took. All events of a batch have the same.
	Duration time.Duration
}

// sweepSuffix matches what the relay adds to a message's id when its scan for pending rows has found the row.
var sweepSuffix = regexp.MustCompile(`:sweep-[0-9a-z]{1,11}$`)

// EventID returns the id of a message's event, or an empty string if it has none. It is for programs that read the stream themselves,
// and call [Consumer.Record].
func EventID(header nats.Header) string {
	if id := header.Get("ce-id"); id != "" {
		return id
	}
	id := cmp.Or(header.Get("Outbox-Id"), header.Get("Nats-Msg-Id"))
	if run := header.Get("Outbox-Replay"); run != "" {
		return strings.TrimSuffix(id, ":"+run)
	}
	if header.Get("Outbox-Version") != "" {
		return sweepSuffix.ReplaceAllString(id, "")
	}
	return id
}

// newEvent returns an event whose key is provisional. Its claim sets the key that the inbox has recorded.
func newEvent(subject string, header nats.Header, data []byte) Event {
	return Event{
		Source:  cmp.Or(header.Get("ce-source"), header.Get("Outbox-Origin-Id")),
		ID:      EventID(header),
		Version: header.Get("Outbox-Version"),
		Type:    header.Get("ce-type"),
		Data:    data,
		Header:  header,
		Subject: subject,
	}
}

// formatHeader returns the headers as the SQL functions take them.
func formatHeader(header nats.Header) []byte {
	lines := make([]byte, 0, 64*len(header))
	for name, values := range header {
		for _, value := range values {
			lines = append(lines, name...)
			lines = append(lines, ": "...)
			lines = append(lines, value...)
			lines = append(lines, '\n')
		}
	}
	return lines
}

// parseHeader is the reverse of formatHeader.
func parseHeader(lines []byte) nats.Header {
	header := nats.Header{}
	for line := range strings.Lines(string(lines)) {
		name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ": ")
		header.Add(name, value)
	}
	return header
}
