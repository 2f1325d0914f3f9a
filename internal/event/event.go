package event

import (
	"time"

	"outbox-relay/internal/event/rowversion"
)

// Event is one inserted row. Its byte slices are the text that Postgres sent,
// nil for NULL; who hands an event on says how long they are valid.
type Event struct {
	Position Position
	XID      uint32    // of the inserting transaction
	Commit   time.Time // when it committed, by Postgres's clock

	Emitted       bool // it has no row in the table
	Last          bool // no event of its transaction follows; false for what is read from the table
	ID            []byte
	Version       []byte
	AggregateType []byte
	AggregateID   []byte
	EventType     []byte
	Payload       []byte // jsonb as text, verbatim
	Headers       []byte // a JSON object
	Status        []byte
	CreatedAt     []byte   // timestamptz as text: ISO, UTC
	DueAt         []byte   // as its column has it, but in UTC: see pgtime.IsAfter
	Extra         [][]byte // the values of Columns.Extra

	LeftOut map[string]int // sizes of the values that were too large to read, by column; nil if there are none

	Run      string // of the replay or sweep that publishes it; empty: neither does
	FormerID string // the ce-id of a replay, if its table had another name when the row was published; otherwise empty
	Swept    bool   // Run is that of a sweep

	RowVersion rowversion.Version // its outcome is written only to a row that has this version
}

// SweepRunPrefix begins the run of a sweep. Like the run of a replay, it is part of the messages' ids, so that they pass
// the duplicate window.
const SweepRunPrefix = "sweep-"

// MessageID is the Nats-Msg-Id of the event's message: of a replay one of its
// own, and the same however often it is sent.
func (e *Event) MessageID() string { return MessageID(string(e.ID), e.Run) }

// MessageID is the Nats-Msg-Id of the row's message in a replay, or of its first
// one where run is empty.
func MessageID(id, run string) string {
	if run == "" {
		return id
	}
	return id + ":" + run
}

// Size returns the bytes of the event's values.
func (e *Event) Size() int {
	n := len(e.ID) + len(e.Version) + len(e.AggregateType) + len(e.AggregateID) + len(e.EventType) +
		len(e.Payload) + len(e.Headers) + len(e.Status) + len(e.CreatedAt) + len(e.DueAt)
	for _, v := range e.Extra {
		n += len(v)
	}
	return n
}

// CopyTo copies the event into dst, its values into buf if that has room for
// e.Size() bytes, otherwise into memory of their own. dst is valid as long as buf is not
// used again.
func (e *Event) CopyTo(dst *Event, buf []byte) {
	if need := e.Size(); cap(buf) < need {
		buf = make([]byte, 0, need)
	}
	buf = buf[:0]
	extra := dst.Extra
	*dst = *e
	if len(extra) != len(e.Extra) {
		extra = make([][]byte, len(e.Extra))
	}
	dst.Extra = extra
	for _, v := range [...]*[]byte{&dst.ID, &dst.Version, &dst.AggregateType, &dst.AggregateID, &dst.EventType,
		&dst.Payload, &dst.Headers, &dst.Status, &dst.CreatedAt, &dst.DueAt} {
		*v, buf = keep(buf, *v)
	}
	for i, v := range e.Extra {
		dst.Extra[i], buf = keep(buf, v)
	}
}

// keep appends v to buf and returns the copy; NULL stays NULL. buf must have
// room, since earlier copies point into it.
func keep(buf, v []byte) (kept, grown []byte) {
	if v == nil {
		return nil, buf
	}
	start := len(buf)
	buf = append(buf, v...)
	return buf[start:len(buf):len(buf)], buf
}
