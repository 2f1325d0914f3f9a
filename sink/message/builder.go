// Package message writes an event as a NATS message: its subject, its headers, and the bytes that the server reads.
// docs/message.md describes the result. The package does no I/O.
package message

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"strconv"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/header"
)

// Token is one token of the subject: a literal, or the column whose value becomes the token. The other one
// is empty.
type Token struct {
	Literal, Column string
	Rest            bool // the value's dots stay: it is the rest of the subject, with a token for each of its parts
}

// Config says what a message looks like.
type Config struct {
	Subject     []Token       // joined by dots; a Rest token that stands alone is the subject verbatim
	CloudEvents bool          // add the headers of the CloudEvents NATS binding
	IDHeader    string        // has the id: Nats-Msg-Id, by which the server knows repeated messages, or Outbox-Id
	Source      string        // the ce-source; {schema} and {table} are those of the event's table, if the relay has several
	Timeline    int32         // of the Postgres cluster, for Outbox-Position
	Columns     event.Columns // names and types of the table's columns
	Table       string        // the name of the only table; the ce-type of an event that has no type and no topic
	// ParkUnreadable refuses an event with a header that plain consumers read and some client libraries don't.
	ParkUnreadable bool
	// EncodeHeaders percent-encodes the values of a row's headers that have a percent sign or a character outside ASCII.
	EncodeHeaders bool

	// InboxPrefix begins the relay's inboxes, which no row may publish to. The sender sets it.
	InboxPrefix string
	// Origin is the value of OriginHeader, or empty for no such header. The sender sets it.
	Origin string
}

// Limits of a message. Sources: nats-server, server/const.go
// (MAX_CONTROL_LINE_SIZE) and server/jetstream_batching.go (math.MaxUint16).
const (
	maxControlLine = 4096 - 64 // of the HPUB line, less the verb and the sizes
	MaxHeaders     = 65535     // bytes of all headers together
	maxToken       = 200       // the relay's own limit for one token of a subject, in bytes
)

// ReplyRoom is how many bytes of the control line are reserved for the reply subject. The message's subject gets the rest.
const ReplyRoom = 160

// maxMetadata bounds the values of which subject and headers are made, since parsing and escaping them takes many times their size. It
// is far above the limits of NATS.
const maxMetadata = 2 << 20

// RejectedError says that no message can carry an event as it is, and why.
type RejectedError struct{ Reason string }

func (e *RejectedError) Error() string { return e.Reason }

// Rejectf returns a *RejectedError with this reason.
func Rejectf(format string, args ...any) error {
	return &RejectedError{Reason: fmt.Sprintf(format, args...)}
}

// The headers that the relay reads back from a stream.
const (
	// NATSIDHeader and OutboxIDHeader can have a message's id. Both are read, whichever is written.
	NATSIDHeader   = "Nats-Msg-Id"
	OutboxIDHeader = "Outbox-Id"
	// VersionHeader has the digest of the row's version, if the relay follows rows.
	VersionHeader = "Outbox-Version"
	// OriginHeader identifies the outbox that a message comes from. The relay also sends headers named Outbox-<column>, so the
	// shorter name Outbox-Origin could collide with a column "origin".
	OriginHeader = "Outbox-Origin-Id"
)

// Builder writes events as messages, directly in the bytes of the NATS protocol, without a map or a string
// for the headers. What it has built stays in it, and is valid until the next build. Not safe for
// concurrent use.
//
// Protocol: https://docs.nats.io/reference/reference-protocols/nats-protocol
type Builder struct {
	// AllowsTTL is true if the stream takes messages that expire by themselves (Nats-TTL).
	AllowsTTL bool
	// StreamSubjects has the stream's subjects, or nil if they are unknown.
	StreamSubjects []string
	// FirstHeaderSize is the most bytes of the header that differs between copies: see Publication.
	FirstHeaderSize int

	config   Config
	columns  []*[]byte                  // for each token of the subject, where in event its value is; nil for a literal
	schema   []byte                     // of the event's table, if the relay has several
	table    []byte                     // its name
	constant []byte                     // header lines that are the same in every message of the table; nil: not looked up yet
	known    map[event.TableName][]byte // these lines for each table
	event    event.Event                // a shallow copy of the one being built: its bytes belong to the caller
	subject  []byte                     // of the message
	headers  []byte                     // header lines of the message, without the expected sequence, which is known later

	declared   declaredType // by the row's headers
	unreadable string       // one of them that some clients can't read, with the reason; empty: there is none
	// dotted is the subject's last token whose value has an encoded dot, or nil. Aggregate ids don't count: nobody filters by their parts.
	dotted *Token
}

// NewBuilder returns a Builder that reserves each message's first header for the expected sequence.
func NewBuilder(config Config) *Builder {
	config.IDHeader = cmp.Or(config.IDHeader, NATSIDHeader)
	b := &Builder{config: config, FirstHeaderSize: len(sequenceName) + longest, known: map[event.TableName][]byte{}}
	for _, token := range config.Subject {
		value := config.Columns.Find(&b.event, token.Column) // nil for a literal
		switch several := config.Columns.Several(); {
		case several && token.Column == "schema":
			value = &b.schema
		case several && token.Column == "table":
			value = &b.table
		}
		b.columns = append(b.columns, value)
	}
	return b
}

// Build writes the message of the event, except the reply subject and the expected sequence. limit is the
// largest message that the server and the stream accept, in bytes. A *RejectedError says that no message
// can carry the event.
func (b *Builder) Build(e *event.Event, limit int) error {
	if size := e.Size() - len(e.Payload); size > maxMetadata {
		return Rejectf("the columns besides the payload have %d bytes: at most %d are accepted", size, maxMetadata)
	}
	b.reset(e)
	// Readers of headers trim blanks and tabs, so such an id would arrive as another one, and couldn't be
	// matched.
	if !header.IsLegalValue(e.ID) || len(e.ID) == 0 || blank(e.ID[0]) || blank(e.ID[len(e.ID)-1]) {
		return Rejectf("the id can't be a header value: it is empty, has control characters, or begins or ends with a space or tab")
	}
	if b.messageID(); !header.IsASCII(e.ID) {
		b.unreadable = "the event's id, which is never encoded: " + beyondASCII
	}
	if err := b.makeSubject(); err != nil {
		return err
	}
	b.position()
	b.origin()
	b.version()
	if b.config.CloudEvents {
		b.cloudEvent()
	}
	if err := b.rowHeaders(); err != nil {
		return err
	}
	if b.config.CloudEvents {
		b.addContentType()
	}
	return b.checkSize(limit)
}

// Subject returns the subject of the message that was built last.
func (b *Builder) Subject() []byte { return b.subject }

// Headers returns its header lines, without the first header of a copy.
func (b *Builder) Headers() []byte { return b.headers }

// Unreadable returns one of its headers that some clients can't read, with the reason. It is empty if there is none.
func (b *Builder) Unreadable() string { return b.unreadable }

// reset starts a new message. It keeps the memory of the last one.
func (b *Builder) reset(e *event.Event) {
	b.subject, b.headers = b.subject[:0], b.headers[:0]
	b.declared, b.unreadable = declaredType{}, ""
	extra := b.event.Extra
	b.event = *e
	b.event.Extra = append(extra[:0], e.Extra...) // columns points into it
	if b.config.Columns.Several() {
		of := event.TableOf(string(e.ID), b.config.Columns.First)
		b.schema, b.table = append(b.schema[:0], of.Schema...), append(b.table[:0], of.Table...)
		b.constant = nil
	}
}

// messageID adds the id by which a resync recognizes the message.
func (b *Builder) messageID() {
	if b.event.Run == "" {
		b.plain(b.config.IDHeader, b.event.ID)
		return
	}
	b.plain(b.config.IDHeader, []byte(b.event.MessageID()))
	if !b.event.Swept {
		b.plain("Outbox-Replay", []byte(b.event.Run))
	}
}

// version adds VersionHeader. The events of a preview have no version.
func (b *Builder) version() {
	var room [32]byte
	if digest := b.event.RowVersion.Digest.Append(room[:0]); b.config.Columns.FollowsRows && len(digest) > 0 {
		b.plain(VersionHeader, digest)
	}
}

// plain adds a header whose value is legal as it is.
func (b *Builder) plain(name string, value []byte) {
	b.name(name)
	b.headers = append(b.headers, value...)
	b.end()
}

// encoded adds a header whose value may need percent-encoding.
func (b *Builder) encoded(name string, value []byte) {
	b.name(name)
	b.headers = percent(b.headers, value)
	b.end()
}

func (b *Builder) name(name string) {
	b.headers = append(b.headers, name...)
	b.headers = append(b.headers, ": "...)
}

func (b *Builder) end() { b.headers = append(b.headers, "\r\n"...) }

// position adds Outbox-Position, "<timeline>/<commit LSN>/<ordinal>", and Outbox-Last at the end of a transaction.
func (b *Builder) position() {
	b.name("Outbox-Position")
	b.headers = strconv.AppendInt(b.headers, int64(b.config.Timeline), 10)
	b.headers = append(b.headers, '/')
	b.headers = appendLSN(b.headers, b.event.Position.Commit)
	b.headers = append(b.headers, '/')
	b.headers = strconv.AppendUint(b.headers, b.event.Position.Number(), 10)
	b.end()
	if b.event.Last {
		b.headers = append(b.headers, "Outbox-Last: true\r\n"...)
	}
}

// origin adds the header that names the outbox.
func (b *Builder) origin() {
	if b.config.Origin != "" {
		b.name(OriginHeader)
		b.headers = append(b.headers, b.config.Origin...)
		b.end()
	}
}

// appendLSN appends what LSN.String prints, without its allocations.
func appendLSN(dst []byte, lsn pglogrepl.LSN) []byte {
	dst = appendUpperHex(dst, uint32(lsn>>32))
	dst = append(dst, '/')
	return appendUpperHex(dst, uint32(lsn))
}

func appendUpperHex(dst []byte, v uint32) []byte {
	shift := 28
	for shift > 0 && v>>shift == 0 {
		shift -= 4
	}
	for ; shift >= 0; shift -= 4 {
		dst = append(dst, upperHex[v>>shift&15])
	}
	return dst
}

// Preview returns the event's message as text: subject, headers and payload. A *RejectedError says that no stream would accept it.
func Preview(config Config, e *event.Event) (string, error) {
	b := NewBuilder(config)
	b.AllowsTTL = true
	if err := b.Build(e, math.MaxInt); err != nil {
		return "", err
	}
	return fmt.Sprintf("Subject: %s\n%s\n%s", b.subject, bytes.ReplaceAll(b.headers, []byte("\r"), nil), e.Payload), nil
}

// checkSize refuses a message that the server or the stream wouldn't accept. It counts the longest possible
// sequence, so that an event which fits once still fits when it is sent again at a higher one.
func (b *Builder) checkSize(limit int) error {
	size := b.HeaderSize()
	if size > MaxHeaders {
		return Rejectf("the headers have %d bytes: NATS accepts at most %d", size, MaxHeaders)
	}
	if size += len(b.event.Payload); size > limit {
		return RejectSize(size, limit)
	}
	return nil
}

// HeaderSize returns how many bytes the headers of any copy have at most.
func (b *Builder) HeaderSize() int {
	return len(headerLine) + b.FirstHeaderSize + len("\r\n") + len(b.headers) + len("\r\n")
}

// RejectSize returns the *RejectedError for a message of size bytes, which is above the limit.
func RejectSize(size, limit int) error {
	return Rejectf("the message has %d bytes: the server or the stream accepts at most %d (max_payload, max_msg_size)", size, limit)
}
