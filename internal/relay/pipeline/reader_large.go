package pipeline

import (
	"bytes"
	"cmp"
	"fmt"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/relay/decoding"
	"outbox-relay/replication/frame"
)

var _ frame.LargeHandler = (*reader)(nil)

// LargeData handles a replication message that is too large to buffer. It works like r.Data, but reads the message in parts.
func (r *reader) LargeData(start pglogrepl.LSN, message *frame.Reader) error {
	if err := cmp.Or(r.takeTurn(), r.checkPlace()); err != nil {
		return err
	}
	head, err := r.prepareForLarge(message)
	if err != nil {
		return fmt.Errorf("read the message at %s: %w", start, err)
	}
	kind, err := r.decoder.DecodeLarge(message, r.publisher.sender.LargestEvent())
	// Reading the message's parts has called Idle, which gives up the turn.
	if failed := r.takeTurn(); failed != nil {
		return failed
	}
	if err == nil {
		err = r.handleUndecoded(kind, head)
	}
	err = r.handleDecoded(decoding.Check(r.decoder, start, kind, err))
	// Let the garbage collector free the large payload. If the event is still needed, it has been copied by now.
	r.decoder.Event.Payload = nil
	return err
}

// prepareForLarge frees memory before a large replication message is decoded. It first waits until parked events are written to
// Postgres, so that their payloads can be freed, too.
//
// If the message is from pg_logical_emit_message, prepareForLarge returns its first few kilobytes. It also reloads the signing
// secrets in advance, because a large message can't be read a second time if its signature check fails.
func (r *reader) prepareForLarge(message *frame.Reader) (logicalMessage, error) {
	r.beginPassingOn()
	defer r.endPassingOn()
	if err := r.publisher.awaitBarrier(); err != nil {
		return logicalMessage{}, err
	}
	decoding.CollectGarbageFor(message.Len())
	first, err := message.Peek(min(message.Len(), 4<<10))
	err = cmp.Or(r.takeTurn(), err)
	head := parseLogicalMessage(bytes.Clone(first), true)
	if err == nil && head.prefix != nil && r.decoder.InTransaction() {
		err = r.refreshSecrets()
	}
	return head, err
}
