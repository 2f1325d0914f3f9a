package decoder

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
)

// Source is a message that is read in parts.
type Source interface {
	// Len returns the number of unread bytes.
	Len() int
	// Peek returns the next n bytes, valid until the next call. n is at most Len, and at most 32 KiB.
	Peek(n int) ([]byte, error)
	// Discard skips n bytes that Peek has returned.
	Discard(n int) error
}

const (
	partSize    = 32 << 10 // even, so that no part ends within a byte in hex
	longestWord = 128      // no prefix, signature or line of lengths of ours is longer
)

// input reads from a Source. After an error it reads zeros, so only the end result must be checked.
type input struct {
	source Source
	tee    func(part []byte) // gets everything that is read or skipped; may be nil
	err    error             // the first error
}

// require notes that the message is malformed unless ok.
func (in *input) require(ok bool) {
	if !ok && in.err == nil {
		in.err = fmt.Errorf("%w: %d bytes before the end of a large message", ErrMalformed, in.source.Len())
	}
}

// eachPart passes the next n bytes to use.
func (in *input) eachPart(n int, use func(part []byte)) {
	for in.require(n <= in.source.Len()); n > 0 && in.err == nil; {
		var part []byte
		if part, in.err = in.source.Peek(min(n, partSize)); in.err != nil {
			return
		}
		if in.tee != nil {
			in.tee(part)
		}
		use(part)
		n -= len(part)
		in.err = cmp.Or(in.err, in.source.Discard(len(part)))
	}
}

func (in *input) skip(n int) { in.eachPart(n, func([]byte) {}) }

// take returns a copy of the next n bytes.
func (in *input) take(n int) []byte {
	taken := make([]byte, 0, n)
	in.eachPart(n, func(part []byte) { taken = append(taken, part...) })
	return taken[:n]
}

// takeLength reads the length of something that the rest of the message must contain.
func (in *input) takeLength() int {
	n := binary.BigEndian.Uint32(in.take(4))
	in.require(int64(n) <= int64(in.source.Len()))
	if in.err != nil {
		return 0
	}
	return int(n)
}

// takeThrough returns the bytes up to and including end, or none if end isn't within longestWord.
func (in *input) takeThrough(end byte) []byte {
	var ahead []byte
	if in.err == nil {
		ahead, in.err = in.source.Peek(min(longestWord, in.source.Len()))
	}
	return in.take(bytes.IndexByte(ahead, end) + 1)
}
