package window

import (
	"crypto/sha256"

	"outbox-relay/outbox/event"
)

// Digest stands for a payload. The zero value means that the payload is not known.
type Digest [sha256.Size]byte

// DigestOf returns the digest of a payload.
func DigestOf(payload []byte) Digest { return sha256.Sum256(payload) }

// Evidence tells an event from others with the same id: a restored sequence gives ids again, and so does
// another outbox. The subject and the other headers are no evidence, since they follow the configuration.
type Evidence struct {
	Payload Digest
}

// EvidenceOf returns the evidence that the event's message carries.
func EvidenceOf(e *event.Event) Evidence {
	if e.LeftOut != nil { // it was too large to read
		return Evidence{}
	}
	return Evidence{Payload: DigestOf(e.Payload)}
}

// Agrees reports whether the message can be that of an event with its id and this evidence.
func (m Message) Agrees(e Evidence) bool {
	var unknown Digest
	return m.Payload == e.Payload || m.Payload == unknown || e.Payload == unknown
}
