package verify

import (
	"encoding/binary"
	"hash/maphash"
	"time"
)

// kind says what an entry stands for. The entries of one id are sorted by it.
type kind uint8

const (
	publishedRow kind = iota
	pendingRow
	message
)

// flags are properties of an entry.
type flags uint16

const (
	isReplay       flags = 1 << iota // a replay sent the message, or all messages of the row
	isOvertaken                      // the message before it has a later position
	isBesideHole                     // the message before or after it is gone
	hasOtherOrigin                   // the message names another outbox, and follows messages of this one
	isAbsent                         // the row has no message
	isDifferent                      // no message has the payload of the row
	hasVersion                       // the relay followed rows, so the row may have had a message before
	isForeign                        // another publisher sent the message, or one with the row's id
	isIncomparable                   // the row is too large to read, or the message was made with other settings or types
	isAttached                       // the row was written before its partition was attached
	mayExpire                        // the row gives its message a lifetime
)

// entry is the digest of a row or a message. Times are microseconds since 1970, and 0 if they are not known.
type entry struct {
	id       string // with the table's prefix, as in the message
	kind     kind
	flags    flags
	sequence uint64 // of a message
	payload  uint64 // a hash
	created  int64
	finished int64 // when the row was marked, or since when it is pending and due; when the message was stored
	order    int64 // a row's last transaction, relative to the start of the scan; a message's commit LSN
	attempts int64 // how often the row was retried
	doubt    Doubt // why a row may lack its message; empty: it is missing, or wasn't judged yet
}

func (e entry) has(f flags) bool { return e.flags&f != 0 }

var payloadSeed = maphash.MakeSeed()

func hashPayload(payload []byte) uint64 { return maphash.Bytes(payloadSeed, payload) }

func toMicros(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMicro()
}

// encode returns a string that sorts by rank, id, kind and sequence. Shorter ids come first, as integers need.
func (e entry) encode(rank int64) string {
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 160), uint64(max(rank, 0)))
	b = append(binary.BigEndian.AppendUint32(b, uint32(len(e.id))), e.id...)
	b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint64(append(b, byte(e.kind)), e.sequence), uint16(e.flags))
	b = binary.BigEndian.AppendUint64(b, e.payload)
	for _, n := range [...]int64{e.created, e.finished - e.created, e.order, e.attempts} {
		b = binary.AppendVarint(b, n)
	}
	return string(append(b, e.doubt...))
}

func decodeEntry(encoded string) entry {
	end := 12 + binary.BigEndian.Uint32([]byte(encoded[8:12]))
	b := []byte(encoded[end:])
	e := entry{id: encoded[12:end], kind: kind(b[0]), sequence: binary.BigEndian.Uint64(b[1:]), flags: flags(binary.BigEndian.Uint16(b[9:])), payload: binary.BigEndian.Uint64(b[11:])}
	b = b[19:]
	for _, field := range [...]*int64{&e.created, &e.finished, &e.order, &e.attempts} {
		n, size := binary.Varint(b)
		*field = n
		b = b[size:]
	}
	e.finished += e.created
	e.doubt = Doubt(b)
	return e
}
