// Package header lists the headers that a row gives: the members of its column headers, its header columns, and the constants. It is pure.
package header

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres/pgtime"
)

// Members is the name of a header column that gives a header for each of its members.
const Members = "*"

// ErrNoObject says that the column headers has something else than a JSON object.
var ErrNoObject = errors.New("the row's headers are not a JSON object")

// Visitor takes a header. The value is valid while the event is.
type Visitor func(name string, value []byte) error

// Each passes the row's headers to visit, up to its first error. The members of one object come in a random order.
func Each(c *event.Columns, e *event.Event, visit Visitor) error {
	if err := visitObject(decodeBytea(e.Headers), visit); err != nil {
		return err
	}
	for _, h := range c.HeaderColumns {
		value := e.Extra[slices.Index(c.Extra, h.Column)]
		kind := c.Types[h.Column]
		if value == nil || strings.HasPrefix(kind, "json") && string(value) == "null" {
			continue
		}
		if err := visitColumn(h, formatValue(value, kind, c.Zone), visit); err != nil {
			return err
		}
	}
	for _, constant := range c.HeaderConstants {
		if err := visit(constant.Name, constant.Value); err != nil {
			return err
		}
	}
	return nil
}

// AsObject returns the event with all its headers as one JSON object in Headers, for people and traces. Of two with one name, it has the first.
func AsObject(c *event.Columns, e *event.Event) *event.Event {
	if len(c.HeaderColumns)+len(c.HeaderConstants) == 0 && c.Types[c.Name("headers")] != "bytea" {
		return e
	}
	headers := map[string]string{}
	err := Each(c, e, func(name string, value []byte) error {
		if _, isTaken := headers[name]; !isTaken {
			headers[name] = string(value)
		}
		return nil
	})
	whole := *e
	if err == nil {
		whole.Headers, _ = json.Marshal(headers) // strings can't fail
	}
	return &whole
}

// visitColumn sends a value whole if it has no members.
func visitColumn(h event.HeaderColumn, value []byte, visit Visitor) error {
	if h.Name != Members {
		return visit(h.Name, onOneLine(value))
	}
	if properties, ok := parseProperties(value); ok {
		for _, p := range properties {
			if err := visit(p.name, []byte(p.value)); err != nil {
				return err
			}
		}
		return nil
	}
	if err := visitObject(value, visit); !errors.Is(err, ErrNoObject) {
		return err
	}
	return visit(h.Column, onOneLine(value))
}

func visitObject(text []byte, visit Visitor) error {
	text = bytes.TrimSpace(text)
	if len(text) == 0 || string(text) == "{}" || string(text) == "[]" { // PHP writes an empty map as []
		return nil
	}
	var object map[string]json.RawMessage
	if err := json.Unmarshal(text, &object); err != nil {
		return ErrNoObject
	}
	for name, member := range object {
		if string(member) == "null" {
			continue
		}
		if err := visit(name, FormatJSON(member)); err != nil {
			return err
		}
	}
	return nil
}

// FormatJSON returns the content of a string, and any other value as JSON on one line. The value is valid JSON.
func FormatJSON(value []byte) []byte {
	var text string
	if value[0] == '"' && json.Unmarshal(value, &text) == nil {
		return []byte(text)
	}
	var line bytes.Buffer
	_ = json.Compact(&line, value)
	return line.Bytes()
}

// onOneLine removes the line breaks of JSON, which no header can have.
func onOneLine(value []byte) []byte {
	if IsLegalValue(value) || !json.Valid(value) {
		return value
	}
	return FormatJSON(value)
}

// formatValue returns the text of a column of this type as consumers expect it.
func formatValue(value []byte, kind string, zone *time.Location) []byte {
	switch {
	case kind == "bytea":
		if text := decodeBytea(value); utf8.Valid(text) && (IsLegalValue(text) || json.Valid(text)) {
			return text
		}
	case kind == "boolean" && (string(value) == "t" || string(value) == "f"):
		return strconv.AppendBool(nil, value[0] == 't')
	case strings.HasPrefix(kind, "json") && json.Valid(value):
		return FormatJSON(value)
	case strings.HasPrefix(kind, "timestamp "):
		if at := pgtime.AppendRFC3339(nil, pgtime.ToUTC(value, zone)); at != nil {
			return at
		}
	}
	return value
}

// decodeBytea returns the bytes of a bytea, and any other text as it is.
func decodeBytea(text []byte) []byte {
	if digits, isBytea := bytes.CutPrefix(text, []byte(`\x`)); isBytea {
		if decoded, err := hex.AppendDecode([]byte{}, digits); err == nil {
			return decoded
		}
	}
	return text
}

// IsASCII reports whether a value has only characters that every client reads.
func IsASCII(value []byte) bool {
	return !slices.ContainsFunc(value, func(c byte) bool { return c >= utf8.RuneSelf })
}
