package window

import (
	"crypto/sha256"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox/event"
)

// Digest stands for a payload. The zero value means that the payload is not known.
type Digest [sha256.Size]byte

// DigestOf returns the digest of a payload.
func DigestOf(payload []byte) Digest { return sha256.Sum256(payload) }

// Evidence tells an event from others with the same id: a restored sequence gives ids again, and so does
// another outbox. The subject and the other headers are no evidence, since they follow the configuration.
// A field's zero value means that it is not known.
type Evidence struct {
	Payload Digest
	Commit  pglogrepl.LSN // zero for a row that is read from the table
	Origin  string        // names the outbox
	Created string        // in RFC 3339; it still differs where a restored snapshot repeats id, payload and LSN
	Version rowversion.Digest
}

// EvidenceOf returns the evidence that the event's message carries if the outbox with this origin publishes it.
func EvidenceOf(e *event.Event, origin string) Evidence {
	evidence := Evidence{Commit: e.Position.Commit, Origin: origin, Created: string(pgtime.AppendRFC3339(nil, e.CreatedAt)), Version: e.RowVersion.Digest}
	if e.LeftOut == nil { // otherwise it was too large to read
		evidence.Payload = DigestOf(e.Payload)
	}
	return evidence
}

// Agrees reports whether the message can be that of an event with its id and this evidence: everything that
// both have is equal.
func (m Message) Agrees(e Evidence) bool {
	return equalIfKnown(m.Payload, e.Payload) && equalIfKnown(m.Commit, e.Commit) &&
		equalIfKnown(m.Origin, e.Origin) && equalIfKnown(m.Created, e.Created) && equalIfKnown(m.Version, e.Version)
}

func equalIfKnown[T comparable](a, b T) bool {
	var unknown T
	return a == b || a == unknown || b == unknown
}
