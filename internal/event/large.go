package event

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"hash"
	"slices"
	"time"
)

const (
	// MaxKept is the size of the largest value of a parked event that is kept. In hex it is still a string that jsonb takes, which has
	// less than 256 MiB. Source: JENTRY_OFFLENMASK in src/include/utils/jsonb.h.
	MaxKept = 32 << 20
	// SmallValue is the size up to which a value is read even if its event is too large, so that the event can be parked under its id.
	SmallValue = 64 << 10
)

// TooLarge returns the reason for parking an event that wasn't read in full.
func TooLarge(size, limit int) string {
	return fmt.Sprintf("the event has %d bytes: the relay reads at most %d (32 MiB, or max_payload if that is higher)", size, limit)
}

// VerifyParts checks that one of the proof's secrets has signed content that is too large for Proof.Open. The signature is in hex. read passes
// all parts of the content to add.
func VerifyParts(proof Proof, prefix string, xid uint32, commit time.Time, signature []byte, read func(add func(part []byte))) error {
	proofs := slices.DeleteFunc(append([]Proof{proof}, proof.Retired...), func(p Proof) bool { return !p.isValidAt(commit) })
	hashes := make([]hash.Hash, len(proofs))
	for i, p := range proofs {
		hashes[i] = sha256.New()
		hashes[i].Write(p.appendHead(nil, prefix, xid))
	}
	read(func(part []byte) {
		for _, h := range hashes {
			h.Write(part)
		}
	})
	for i, p := range proofs {
		valid := sha256.Sum256(hashes[i].Sum(slices.Clone(p.Secret)))
		if hmac.Equal(signature, hex.AppendEncode(nil, valid[:])) {
			return nil
		}
	}
	return errUnsigned
}

// ReadEmittedParts is ReadEmitted for content that is not in memory. line is its first line, and size counts the bytes after that.
// read takes the next n of them for a field.
func (e *Event) ReadEmittedParts(line []byte, size int, read func(field *[]byte, n int)) error {
	var lengths emittedLengths
	if lengths.cut(line) == nil {
		return errEmitted
	}
	for i, field := range e.beginEmitted() {
		*field = nil
		if lengths[i] == null {
			continue
		}
		size -= lengths[i]
		if size < 0 {
			return errEmitted
		}
		read(field, lengths[i])
	}
	read(&e.Payload, size)
	return nil
}
