// Package rowversion tells whether a row still gives the message that was sent for it. It is pure.
//
// mapping.Table.Digest computes the same digest in SQL. Digests are stored and published, so no release may change them.
package rowversion

import (
	"crypto/sha256"
	"encoding/hex"
	"hash"
	"strconv"
	"strings"
)

// Digest stands for the values of a row's message and for its due time. The zero value means that it is not known.
type Digest [16]byte

// Append appends the digest in hex, or nothing if it is not known.
func (d Digest) Append(dst []byte) []byte {
	if d == (Digest{}) {
		return dst
	}
	return hex.AppendEncode(dst, d[:])
}

// ParseDigest returns the zero value for a text that is no digest.
func ParseDigest(text string) (d Digest) {
	if decoded, err := hex.DecodeString(text); err == nil && len(decoded) == len(d) {
		copy(d[:], decoded)
	}
	return d
}

// Version is a row at one time. A row has the version if it has the same Xmin or the same Digest. Every row has the zero value.
type Version struct {
	Digest Digest
	Xmin   uint32 // the transaction that wrote the row; 0: it is not known
}

// None is a version that no row has. It stands for content that was sent and isn't known.
var None = Version{Digest: Digest{1}}

// DontMark is the version of an outcome that must leave its row as it is. An outcome is written only to a row that has its version.
var DontMark = None

// String returns the stored form, "<digest>/<xmin>". A part that is not known is empty, and so is the zero value.
func (v Version) String() string {
	if v == (Version{}) {
		return ""
	}
	var room [48]byte
	text := append(v.Digest.Append(room[:0]), '/')
	if v.Xmin != 0 {
		text = strconv.AppendUint(text, uint64(v.Xmin), 10)
	}
	return string(text)
}

// Parse reads the stored form.
func Parse(text string) Version {
	digest, xmin, _ := strings.Cut(text, "/")
	number, _ := strconv.ParseUint(xmin, 10, 32) // 0 if it is empty
	return Version{ParseDigest(digest), uint32(number)}
}

// Proves reports whether both versions are known to give the same message.
func (v Version) Proves(other Version) bool {
	return v.Xmin != 0 && v.Xmin == other.Xmin || v.Digest != Digest{} && v.Digest == other.Digest
}

// Hasher computes digests without allocating. The zero value is ready for use. Not safe for concurrent use.
type Hasher struct {
	hash hash.Hash
	sum  [sha256.Size]byte
}

var (
	endOfValue = []byte{0}
	null       = []byte{1}
)

// Add adds the next value. nil is NULL.
func (h *Hasher) Add(value []byte) {
	if h.hash == nil {
		h.hash = sha256.New()
	}
	if value == nil {
		h.hash.Write(null)
		return
	}
	h.hash.Write(value)
	h.hash.Write(endOfValue)
}

// Sum returns the digest of the values that were added since the last call. There must be at least one.
func (h *Hasher) Sum() Digest {
	defer h.hash.Reset()
	return Digest(h.hash.Sum(h.sum[:0]))
}
