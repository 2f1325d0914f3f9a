package event

import "hash/crc32"

// Checksum stands for the published values of a row. It is far cheaper than a rowversion.Digest, and shows a change just as well
// unless somebody aims at a collision. The zero value means that it isn't known.
type Checksum uint32

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the checksum of the event's values. The relay stores it, so the formula must never change.
func (e *Event) Checksum() Checksum {
	var sum uint32
	// The length keeps bytes from moving between two values unnoticed.
	add := func(value []byte) { sum = crc32.Update(sum+uint32(len(value))+1, castagnoli, value) }
	for _, value := range [...][]byte{e.Version, e.AggregateType, e.AggregateID, e.EventType, e.Payload, e.Headers, e.CreatedAt} {
		add(value)
	}
	for _, value := range e.Extra {
		add(value)
	}
	return Checksum(sum)&^columnsMask | Checksum(len(e.Extra))&columnsMask
}

// columnsMask selects the bits of a Checksum that count the additional columns.
const columnsMask = 0xF

// Contradicts reports whether two checksums show that a row has changed. They don't if one is unknown, or if the relay's settings
// have added or removed a column in between.
func (c Checksum) Contradicts(other Checksum) bool {
	return c != other && c != 0 && other != 0 && c&columnsMask == other&columnsMask
}
