package window

import (
	"crypto/sha256"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/postgres/pgtime"
)

// Digest is the SHA-256 hash of a payload. The zero value means that the payload is not known.
type Digest [sha256.Size]byte

// DigestOf returns the digest of a payload.
func DigestOf(payload []byte) Digest { return sha256.Sum256(payload) }

// Evidence holds the properties that distinguish an event from other events with the same id. Ids can recur after a database is
// restored, or in another outbox. The subject and the other headers are not included, since they change with the configuration.
// A zero field is unknown.
type Evidence struct {
	Payload Digest
	// Commit is the commit LSN. It is zero if the event was read from the table instead of the slot.
	Commit pglogrepl.LSN
	// Origin identifies the outbox.
	Origin string
	// Created is the row's creation time, in RFC 3339. After a database restore, a new event can have the same id, payload and
	// LSN as an old one. This time still tells them apart.
	Created string
	Version rowversion.Digest
}

// EvidenceOf returns the properties by which the event's message can be recognized in the stream. The origin identifies the
// outbox that publishes the event.
func EvidenceOf(e *event.Event, origin string) Evidence {
	evidence := Evidence{Commit: e.Position.Commit, Origin: origin, Created: string(pgtime.AppendRFC3339(nil, e.CreatedAt)), Version: e.RowVersion.Digest}
	// Hash the payload only if the event is complete. LeftOut lists the columns that were too large to read.
	if e.LeftOut == nil {
		evidence.Payload = DigestOf(e.Payload)
	}
	return evidence
}

// Agrees reports whether the message matches an event's Evidence. It ignores a property that is unknown on either side. The
// caller must compare the ids.
func (m Message) Agrees(e Evidence) bool {
	return equalIfKnown(m.Payload, e.Payload) && equalIfKnown(m.Commit, e.Commit) &&
		equalIfKnown(m.Origin, e.Origin) && equalIfKnown(m.Created, e.Created) && equalIfKnown(m.Version, e.Version)
}

func equalIfKnown[T comparable](a, b T) bool {
	var unknown T
	return a == b || a == unknown || b == unknown
}
