package message

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/url"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres/pgtime"
)

var typeBytes, typeJSON, typeText = []byte("application/octet-stream"), []byte("application/json"), []byte("text/plain;charset=utf-8")

// SourceOf fills in {schema} and {table} of a ce-source. A name is escaped as one segment of its path.
func SourceOf(of event.TableName, source string) string {
	return strings.NewReplacer("{schema}", url.PathEscape(of.Schema), "{table}", url.PathEscape(of.Table)).Replace(source)
}

// constants returns the header lines that are the same in every message of the event's table.
func (b *Builder) constants() []byte {
	lines := b.known[event.TableName{Schema: string(b.schema), Table: string(b.table)}]
	if lines == nil {
		of := event.TableName{Schema: string(b.schema), Table: string(b.table)}
		lines = fmt.Appendf(nil, "ce-specversion: 1.0\r\nce-source: %s\r\n", percent(nil, []byte(SourceOf(of, b.config.Source))))
		b.known[of] = lines
	}
	return lines
}

// cloudEvent adds the attributes of the CloudEvents NATS binding. In their values, everything except plain
// ASCII is percent-encoded.
//
// Source: https://github.com/cloudevents/spec, bindings/nats-protocol-binding.md
func (b *Builder) cloudEvent() {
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
func (b *Builder) eventType() []byte {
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

// time adds ce-time, unless the event has no time that RFC 3339 can express.
func (b *Builder) time() {
	var room [len(time.RFC3339Nano)]byte
	if value := pgtime.AppendRFC3339(room[:0], b.event.CreatedAt); len(value) > 0 {
		b.plain("ce-time", value)
	}
}

// contentType returns the content type of a payload whose row names none. Only its content shows whether a text is JSON.
func (b *Builder) contentType() []byte {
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
