package pipeline

import (
	"bytes"
	"fmt"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/postgres/frame"
	"outbox-relay/relay/internal/decoding"
)

// LargeData handles a replication message that is too large to buffer. It works like r.Data, but reads the message in parts.
func (r *reader) LargeData(start pglogrepl.LSN, message *frame.Reader) error {
	if r.failed != nil {
		return r.failed
	}
	head, err := r.prepareForLarge(message)
	if err != nil {
		return fmt.Errorf("read the message at %s: %w", start, err)
	}
	kind, err := r.decoder.DecodeLarge(message, r.publisher.sender.LargestEvent())
	if err == nil {
		err = r.handleUndecoded(kind, head)
	}
	err = r.handleDecoded(decoding.Check(r.decoder, start, kind, err))
	// Let the garbage collector free the large payload. If the event is still needed, it has been copied by now.
	r.decoder.Event.Payload = nil
	return err
}

// prepareForLarge frees memory before a large replication message is decoded. That includes waiting until parked events are
// written to Postgres, since their payloads stay in memory until then.
//
// For a message from pg_logical_emit_message, it also returns the first few kilobytes, and reloads the secrets for checking
// signatures. Reloading them after a failed check would be too late: a large message can be read only once.
func (r *reader) prepareForLarge(message *frame.Reader) (logicalMessage, error) {
	if err := r.publisher.awaitBarrier(); err != nil {
		return logicalMessage{}, err
	}
	decoding.CollectGarbageFor(message.Len())
	first, err := message.Peek(min(message.Len(), 4<<10))
	head := parseLogicalMessage(bytes.Clone(first), true)
	if err == nil && head.prefix != nil && r.decoder.InTransaction() {
		err = r.refreshSecrets()
	}
	return head, err
}
