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
	// Release the large payload. The reader has its own copy by now.
	r.decoder.Event.Payload = nil
	return err
}

// prepareForLarge frees memory for a large replication message: it waits until parked events are recorded, and collects garbage.
//
// If the message comes from pg_logical_emit_message, prepareForLarge returns its beginning. In that case it also refreshes the
// signing secrets in advance, since a large message can't be decoded a second time.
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
