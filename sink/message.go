package sink

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/header"
	"outbox-relay/internal/postgres/pgtime"
)

// Token is one token of the subject: a literal, or the column whose value becomes the token. The other one
// is empty.
type Token struct {
	Literal, Column string
	Rest            bool // the value's dots stay: it is the rest of the subject, with a token for each of its parts
}

// MessageConfig says what a message looks like.
type MessageConfig struct {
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

	inbox  string // the prefix of the relay's inboxes, which NewChain sets
	origin string // the value of originHeader, which NewChain sets; empty: there is no such header
}

// Limits of a message. Sources: nats-server, server/const.go
// (MAX_CONTROL_LINE_SIZE) and server/jetstream_batching.go (math.MaxUint16).
const (
	maxControlLine = 4096 - 64 // of the HPUB line, less the verb and the sizes
	maxHeaders     = 65535     // bytes of all headers together
	maxToken       = 200       // the relay's own limit for one token of a subject, in bytes
)

// maxMetadata bounds the values of which subject and headers are made, since parsing and escaping them takes many times their size. It
// is far above the limits of NATS.
const maxMetadata = 2 << 20

// RejectedError says that no message can carry an event as it is, and why.
type RejectedError struct{ Reason string }

func (e *RejectedError) Error() string { return e.Reason }

func rejected(format string, args ...any) error {
	return &RejectedError{Reason: fmt.Sprintf(format, args...)}
}

// The headers that can have a message's id. Both are read, whichever is written.
const (
	natsID   = "Nats-Msg-Id"
	outboxID = "Outbox-Id"
)

// builder writes events as messages, directly in the bytes of the NATS protocol, without a map or a string
// for the headers. What it has built stays in it, and is valid until the next build. Not safe for
// concurrent use.
//
// Protocol: https://docs.nats.io/reference/reference-protocols/nats-protocol
type builder struct {
	config   MessageConfig
	columns  []*[]byte                  // for each token of the subject, where in event its value is; nil for a literal
	expires  bool                       // the stream takes messages that expire by themselves (Nats-TTL)
	accepted []string                   // the stream's subjects; nil: they are not known
	schema   []byte                     // of the event's table, if the relay has several
	table    []byte                     // its name
	constant []byte                     // header lines that are the same in every message of the table; nil: not looked up yet
	known    map[event.TableName][]byte // these lines for each table
	event    event.Event                // a shallow copy of the one being built: its bytes belong to the caller
	subject  []byte                     // of the message
	headers  []byte                     // header lines of the message, without the expected sequence, which is known later

	firstHeader int // the most bytes of the header that each copy gets: see publication

	declared   declaredType // by the row's headers
	unreadable string       // one of them that some clients can't read, with the reason; empty: there is none
	// dotted is the subject's last token whose value has an encoded dot, or nil. Aggregate ids don't count: nobody filters by their parts.
	dotted *Token
}

func newBuilder(config MessageConfig) *builder {
	config.IDHeader = cmp.Or(config.IDHeader, natsID)
	b := &builder{config: config, firstHeader: len(sequenceName) + longest, known: map[event.TableName][]byte{}}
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

// SourceOf fills in {schema} and {table} of a ce-source. A name is escaped as one segment of its path.
func SourceOf(of event.TableName, source string) string {
	return strings.NewReplacer("{schema}", url.PathEscape(of.Schema), "{table}", url.PathEscape(of.Table)).Replace(source)
}

// constants returns the header lines that are the same in every message of the event's table.
func (b *builder) constants() []byte {
	lines := b.known[event.TableName{Schema: string(b.schema), Table: string(b.table)}]
	if lines == nil {
		of := event.TableName{Schema: string(b.schema), Table: string(b.table)}
		lines = fmt.Appendf(nil, "ce-specversion: 1.0\r\nce-source: %s\r\n", percent(nil, []byte(SourceOf(of, b.config.Source))))
		b.known[of] = lines
	}
	return lines
}

// contentType returns the content type of a payload whose row names none. Only its content shows whether a text is JSON.
func (b *builder) contentType() []byte {
	switch kind := b.config.Columns.Payload; {
	case kind == "bytea":
		return typeBytes
	case b.event.Emitted: // outbox_emit takes any bytes, whatever the column's type is
		return detectContentType(b.event.Payload)
	case (kind == "text" || kind == "character varying") && !json.Valid(b.event.Payload):
		return typeText
	}
	return typeJSON
}

// detectContentType tells JSON, text and other bytes apart.
func detectContentType(payload []byte) []byte {
	isBinary := func(r rune) bool { return r < ' ' && !unicode.IsSpace(r) }
	switch {
	case !utf8.Valid(payload):
		return typeBytes
	case json.Valid(payload):
		return typeJSON
	case bytes.ContainsFunc(payload, isBinary):
		return typeBytes
	}
	return typeText
}

var typeBytes, typeJSON, typeText = []byte("application/octet-stream"), []byte("application/json"), []byte("text/plain;charset=utf-8")

// build writes the message of the event, except the reply subject and the expected sequence. limit is the
// largest message that the server and the stream accept, in bytes. A *RejectedError says that no message
// can carry the event.
func (b *builder) build(e *event.Event, limit int) error {
	if size := e.Size() - len(e.Payload); size > maxMetadata {
		return rejected("the columns besides the payload have %d bytes: at most %d are accepted", size, maxMetadata)
	}
	b.reset(e)
	// Readers of headers trim blanks and tabs, so such an id would arrive as another one, and couldn't be
	// matched.
	if !header.IsLegalValue(e.ID) || len(e.ID) == 0 || blank(e.ID[0]) || blank(e.ID[len(e.ID)-1]) {
		return rejected("the id can't be a header value: it is empty, has control characters, or begins or ends with a space or tab")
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

// reset starts a new message. It keeps the memory of the last one.
func (b *builder) reset(e *event.Event) {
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
func (b *builder) messageID() {
	if b.event.Run == "" {
		b.plain(b.config.IDHeader, b.event.ID)
		return
	}
	b.plain(b.config.IDHeader, []byte(b.event.MessageID()))
	if !b.event.Swept {
		b.plain("Outbox-Replay", []byte(b.event.Run))
	}
}

// versionHeader has the digest of the row's version, if the relay follows rows.
const versionHeader = "Outbox-Version"

// version adds that header. The events of a preview have no version.
func (b *builder) version() {
	var room [32]byte
	if digest := b.event.RowVersion.Digest.Append(room[:0]); b.config.Columns.FollowsRows && len(digest) > 0 {
		b.plain(versionHeader, digest)
	}
}

// plain adds a header whose value is legal as it is.
func (b *builder) plain(name string, value []byte) {
	b.name(name)
	b.headers = append(b.headers, value...)
	b.end()
}

// encoded adds a header whose value may need percent-encoding.
func (b *builder) encoded(name string, value []byte) {
	b.name(name)
	b.headers = percent(b.headers, value)
	b.end()
}

func (b *builder) name(name string) {
	b.headers = append(b.headers, name...)
	b.headers = append(b.headers, ": "...)
}

func (b *builder) end() { b.headers = append(b.headers, "\r\n"...) }

const (
	headerLine   = "NATS/1.0\r\n"
	sequenceName = "Nats-Expected-Last-Sequence: "
	longest      = len("18446744073709551615") // digits of a sequence
)

// appendPublish appends the message that was built last, in the form that the server reads: HPUB, the
// headers, the payload. The server stores the message only if sequence is the stream's last one, and
// answers on reply.
func (b *builder) appendPublish(dst, reply []byte, sequence uint64) []byte {
	var text [longest]byte
	return publication{b.subject, reply, sequenceName, strconv.AppendUint(text[:0], sequence, 10), b.headers, b.event.Payload}.appendTo(dst)
}

// publication is one copy of a message. Its first header, which can differ between copies, stands apart.
type publication struct {
	subject, reply               []byte
	firstName                    string // with its colon and space
	firstValue, headers, payload []byte
}

func (p publication) appendTo(dst []byte) []byte {
	headers := len(headerLine) + len(p.firstName) + len(p.firstValue) + len("\r\n") + len(p.headers) + len("\r\n")
	dst = append(dst, "HPUB "...)
	dst = append(dst, p.subject...)
	dst = append(dst, ' ')
	dst = append(dst, p.reply...)
	dst = append(dst, ' ')
	dst = strconv.AppendInt(dst, int64(headers), 10)
	dst = append(dst, ' ')
	dst = strconv.AppendInt(dst, int64(headers+len(p.payload)), 10)
	dst = append(dst, "\r\n"+headerLine...)
	dst = append(dst, p.firstName...)
	dst = append(dst, p.firstValue...)
	dst = append(dst, "\r\n"...)
	dst = append(dst, p.headers...)
	dst = append(dst, "\r\n"...)
	dst = append(dst, p.payload...)
	return append(dst, "\r\n"...)
}

// position adds Outbox-Position, "<timeline>/<commit LSN>/<ordinal>", and Outbox-Last at the end of a transaction.
func (b *builder) position() {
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
func (b *builder) origin() {
	if b.config.origin != "" {
		b.name(originHeader)
		b.headers = append(b.headers, b.config.origin...)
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

// cloudEvent adds the attributes of the CloudEvents NATS binding. In their values, everything except plain
// ASCII is percent-encoded.
//
// Source: https://github.com/cloudevents/spec, bindings/nats-protocol-binding.md
func (b *builder) cloudEvent() {
	if b.constant == nil {
		b.constant = b.constants()
	}
	b.headers = append(b.headers, b.constant...)
	if b.event.FormerID != "" {
		b.encoded("ce-id", []byte(b.event.FormerID))
	} else {
		b.encoded("ce-id", b.event.ID)
	}
	b.encoded("ce-type", b.eventType())
	if b.event.AggregateType != nil {
		b.encoded("ce-aggregatetype", b.event.AggregateType)
	}
	if b.event.Version != nil {
		b.encoded("ce-eventversion", b.event.Version)
	}
	if len(b.event.AggregateID) > 0 {
		b.encoded("ce-subject", b.event.AggregateID)
	}
	b.time()
}

// eventType returns the ce-type, which must not be empty. It falls back to the topic, and then to the table's name.
func (b *builder) eventType() []byte {
	switch last := len(b.columns) - 1; {
	case len(b.event.EventType) > 0:
		return b.event.EventType
	case last >= 0 && b.config.Subject[last].Rest && len(*b.columns[last]) > 0:
		return *b.columns[last]
	case len(b.table) > 0:
		return b.table
	}
	return []byte(b.config.Table)
}

// Preview returns the event's message as text: subject, headers and payload. A *RejectedError says that no stream would accept it.
func Preview(config MessageConfig, e *event.Event) (string, error) {
	b := newBuilder(config)
	b.expires = true
	if err := b.build(e, math.MaxInt); err != nil {
		return "", err
	}
	return fmt.Sprintf("Subject: %s\n%s\n%s", b.subject, bytes.ReplaceAll(b.headers, []byte("\r"), nil), e.Payload), nil
}

// percent appends a value as CloudEvents wants it in a header.
func percent(dst, value []byte) []byte {
	done := 0 // bytes of value that are appended; most values are appended at once
	for i, c := range value {
		if c <= ' ' || c > '~' || c == '"' || c == '%' {
			dst = append(append(dst, value[done:i]...), '%', upperHex[c>>4], upperHex[c&15])
			done = i + 1
		}
	}
	return append(dst, value[done:]...)
}

// time adds ce-time, unless the event has no time that RFC 3339 can express.
func (b *builder) time() {
	var room [len(time.RFC3339Nano)]byte
	if value := pgtime.AppendRFC3339(room[:0], b.event.CreatedAt); len(value) > 0 {
		b.plain("ce-time", value)
	}
}

// checkSize refuses a message that the server or the stream wouldn't accept. It counts the longest possible
// sequence, so that an event which fits once still fits when it is sent again at a higher one.
func (b *builder) checkSize(limit int) error {
	size := b.headerSize()
	if size > maxHeaders {
		return rejected("the headers have %d bytes: NATS accepts at most %d", size, maxHeaders)
	}
	if size += len(b.event.Payload); size > limit {
		return rejectSize(size, limit)
	}
	return nil
}

// headerSize returns how many bytes the headers of any copy have at most.
func (b *builder) headerSize() int {
	return len(headerLine) + b.firstHeader + len("\r\n") + len(b.headers) + len("\r\n")
}

func rejectSize(size, limit int) error {
	return rejected("the message has %d bytes: the server or the stream accepts at most %d (max_payload, max_msg_size)", size, limit)
}
