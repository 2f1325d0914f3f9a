package event

import (
	"crypto/sha256"
	"encoding/binary"
)

// Aggregate identifies the events that wait for each other if one of them is parked. Each outbox table has its own aggregates,
// since two tenants can use the same ids.
type Aggregate struct {
	// Table is the OID of the outbox table.
	Table uint32
	// Digest is the result of Event.DigestAggregate.
	Digest int64
}

// DigestAggregate returns a digest of the aggregate's type and id. The table outbox_relay_holds stores it, so the formula must
// never change. A collision only makes two aggregates wait for each other.
func (e *Event) DigestAggregate() int64 {
	var room [128]byte
	name := append(room[:0], e.AggregateType...)
	name = append(name, 0)
	name = append(name, e.AggregateID...)
	sum := sha256.Sum256(name)
	return int64(binary.BigEndian.Uint64(sum[:]))
}
