// Package frame reads the CopyData messages of a Postgres connection. Unlike pgproto3, it can read a message in parts, or skip it.
package frame

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"

	"github.com/jackc/pglogrepl"
)

const (
	bufferSize = 64 << 10
	headerSize = 5       // the kind, and a length that counts itself
	maxLength  = 1 << 30 // Postgres sends no longer message
)

// Reader shares a connection with a pgproto3.Frontend, which reads all other messages. Reading can continue after a timeout. The
// bytes that a method returns are valid until the next read. Not safe for concurrent use.
type Reader struct {
	in    *bufio.Reader
	left  int    // unread bytes of the present message
	whole []byte // holds a message that doesn't fit the buffer
	other int    // bytes that the frontend has yet to read of its message
}

// NewReader returns a reader for a connection that is between two messages.
func NewReader(conn io.Reader) *Reader { return &Reader{in: bufio.NewReaderSize(conn, bufferSize)} }

// Read is for the frontend. It stops at the end of each message, so that the frontend never buffers the next one.
func (r *Reader) Read(to []byte) (int, error) {
	if r.other == 0 {
		_, length, err := r.peekHeader()
		if err != nil {
			return 0, err
		}
		r.other = max(1+length, headerSize)
	}
	n, err := r.in.Read(to[:min(len(to), r.other)])
	r.other -= n
	return n, err
}

// Next skips the rest of the present message, and reports whether the next one is CopyData. If not, the frontend must read it.
func (r *Reader) Next() (isCopyData bool, err error) {
	if r.other > 0 {
		return false, nil
	}
	kind, length, err := r.peekHeader()
	if err != nil || kind != 'd' || length < headerSize-1 || length > maxLength {
		return false, err
	}
	r.left = 1 + length
	return true, r.Discard(headerSize)
}

func (r *Reader) peekHeader() (kind byte, length int, err error) {
	if r.left > 0 {
		if err := r.Discard(r.left); err != nil {
			return 0, 0, err
		}
	}
	header, err := r.in.Peek(headerSize)
	if err != nil {
		return 0, 0, noEOF(err)
	}
	return header[0], int(int32(binary.BigEndian.Uint32(header[1:]))), nil
}

// Len returns the number of unread bytes of the present message.
func (r *Reader) Len() int { return r.left }

// Peek returns the next n bytes without consuming them, or fewer if the message or the buffer is shorter.
func (r *Reader) Peek(n int) ([]byte, error) {
	part, err := r.in.Peek(min(n, r.left, bufferSize))
	return part[:len(part):len(part)], noEOF(err)
}

// Discard skips n bytes, at most Len.
func (r *Reader) Discard(n int) error {
	n, err := r.in.Discard(n)
	r.left -= n
	return noEOF(err)
}

// Rest returns the rest of the present message.
func (r *Reader) Rest() ([]byte, error) {
	if r.left <= bufferSize {
		return r.Peek(r.left)
	}
	if cap(r.whole) < r.left {
		r.whole = make([]byte, r.left+r.left/8)
	}
	n, err := io.ReadFull(r.in, r.whole[:r.left])
	r.left -= n
	return r.whole[:n:n], noEOF(err)
}

// noEOF replaces io.EOF, since a server that ends a connection in order sends a message first.
func noEOF(err error) error {
	if err != nil && errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// LargeHandler is a replication.Handler that can read a message in parts. It gets the largest messages here instead of in Data,
// and the session skips the part that it leaves unread.
type LargeHandler interface {
	LargeData(walStart pglogrepl.LSN, message *Reader) error
}
