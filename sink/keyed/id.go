package keyed

import (
	"encoding/binary"
	"encoding/hex"
	"strconv"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
)

// ID is a message's Nats-Msg-Id: a hash of the event's outbox, position and content.
//
// JetStream drops a message as a duplicate by its id alone, so different events must never share an id. The row's id would not
// do: another service or a later row may use the same one, and a row's content can change.
//
// Future releases must compute the same ids. Otherwise a relay that is upgraded after a crash would store events twice.
type ID [16]byte

// MaxIDLength is the largest number of bytes that ID.Append appends.
const MaxIDLength = 36 + len(":18446744073709551615")

// Append appends the id to dst, formatted as a UUID. A nonzero suffix follows after a colon.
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
	// Backfill is when the current backfill began. Backfilled rows have no commit LSN, so their message ids are computed from
	// this time instead.
	Backfill time.Time
	// FollowsRows is true with OUTBOX_FOLLOW=rows. The row's version is then part of the message id.
	//
	// With OUTBOX_FOLLOW=inserts, the version is left out, because it isn't always known. An event could be sent with a version
	// before a crash and without one afterwards, and would get two different ids.
	FollowsRows bool
	// HeaderConstants are the headers that the configuration gives a fixed value. They are part of the message but not of the
	// Event, so MakeID adds them to the hash separately.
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
