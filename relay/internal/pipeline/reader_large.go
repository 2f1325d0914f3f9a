package pipeline

import (
	"bytes"
	"fmt"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/postgres/frame"
	"outbox-relay/relay/internal/decoding"
)

// LargeData is Data for a message that is read in parts.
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
	r.decoder.Event.Payload = nil // the held event is a copy
	return err
}

// prepareForLarge frees the memory of parked events. It also reads the secrets, since the message can't be decoded a second time.
// It returns the beginning of a logical message.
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
