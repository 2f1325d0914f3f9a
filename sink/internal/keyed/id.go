package keyed

import (
	"encoding/binary"
	"encoding/hex"
	"strconv"
	"time"

	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox/event"
)

// ID is a message's Nats-Msg-Id. JetStream detects duplicates by the id alone, so two messages may share an id only if they are
// the same event with the same content. The row's id doesn't guarantee that: other services may use the same id, a later row
// may reuse it, and the row can change.
//
// A later release must compute the same ids, or an upgrade after a crash repeats events.
type ID [16]byte

// MaxIDLength is the largest number of bytes that ID.Append appends.
const MaxIDLength = 36 + len(":18446744073709551615")

// Append appends the id in the form of a UUID, and the suffix unless it is 0.
func (id ID) Append(dst []byte, suffix uint64) []byte {
	for _, group := range [...][]byte{id[:4], id[4:6], id[6:8], id[8:10]} {
		dst = append(hex.AppendEncode(dst, group), '-')
	}
	dst = hex.AppendEncode(dst, id[10:])
	if suffix == 0 {
		return dst
	}
	return strconv.AppendUint(append(dst, ':'), suffix, 10)
}

// IDMaker computes the message ids for the events of one outbox. Not safe for concurrent use.
type IDMaker struct {
	// Origin identifies the outbox, and stays the same after a failover.
	Origin string
	// Backfill is when the current backfill began. It replaces the commit LSN, which backfilled rows don't have.
	Backfill time.Time
	// FollowsRows makes the row's version part of the id. It is false with OUTBOX_FOLLOW=inserts: there only some events have a
	// version, so including it would change ids after a crash.
	FollowsRows bool
	// HeaderConstants are the configured constant headers, which are hashed like columns. Constants in the payload are already
	// part of the event.
	HeaderConstants []event.Constant

	hasher rowversion.Hasher
	place  []byte
}

// MakeID returns the event's message id, which is the same in every session.
func (m *IDMaker) MakeID(e *event.Event) ID {
	commit := uint64(e.Position.Commit)
	if commit == 0 {
		commit = uint64(m.Backfill.UnixMicro())
	}
	m.place = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(m.place[:0], commit), e.Position.Number())
	if m.FollowsRows {
		m.place = append(m.place, e.RowVersion.Digest[:]...)
	}
	m.place = append(append(append(m.place, m.Origin...), 0), e.Run...)
	for _, value := range [...][]byte{m.place, e.ID, e.Version, e.AggregateType, e.AggregateID, e.EventType, e.Headers, e.CreatedAt} {
		m.hasher.Add(value)
	}
	for _, value := range e.Extra {
		m.hasher.Add(value)
	}
	for _, constant := range m.HeaderConstants {
		m.hasher.Add(constant.Value)
	}
	// The payload must come last, since it is the only value that can contain the hasher's separator.
	m.hasher.Add(e.Payload)
	id := ID(m.hasher.Sum())
	// Consumers may parse the id as a UUID, so it gets the version (8) and the variant of RFC 9562.
	id[6] = id[6]&0x0f | 0x80
	id[8] = id[8]&0x3f | 0x80
	return id
}
