package event

import (
	"errors"
	"math"
	"strconv"
	"strings"
)

// EmittedPrefix is the prefix of the logical messages that are events of the table with that OID, without a row in it:
// outbox_emit writes them.
func EmittedPrefix(table uint32) string {
	return emittedPrefix + strconv.FormatUint(uint64(table), 10)
}

const emittedPrefix = "outbox_event:"

// TableOfPrefix is the reverse of EmittedPrefix and RequestPrefix: the OID of the table that has the prefix. ok is false if it is the
// prefix of something else.
func TableOfPrefix(prefix string) (table uint32, emitted, ok bool) {
	number, emitted := strings.CutPrefix(prefix, emittedPrefix)
	if !emitted {
		number, ok = strings.CutPrefix(prefix, requestPrefix)
	}
	oid, err := strconv.ParseUint(number, 10, 32)
	return uint32(oid), emitted, (emitted || ok) && err == nil
}

var errEmitted = errors.New("read an emitted event: it is not in the format that outbox_emit writes")

// ReadEmitted sets the fields of an event from a logical message whose signature was checked. They point into content.
//
// The first line has the lengths of id, aggregate_type, event_type, aggregate_id, headers and created_at, or - for null.
// These follow, and then the payload.
func (e *Event) ReadEmitted(content []byte) error {
	var lengths emittedLengths
	if content = lengths.cut(content); content == nil {
		return errEmitted
	}
	fields := e.beginEmitted()
	for i, n := range lengths {
		if *fields[i] = nil; n == null {
			continue
		}
		if n > len(content) {
			return errEmitted
		}
		*fields[i], content = content[:n:n], content[n:]
	}
	e.Payload = content
	if len(e.ID) == 0 {
		return errEmitted
	}
	return nil
}

// beginEmitted sets the fields that all emitted events share, and returns those whose lengths the first line has.
func (e *Event) beginEmitted() [len(emittedLengths{})]*[]byte {
	e.DueAt = nil
	e.Version, e.Status, e.Emitted = versionless, nil, true
	clear(e.Extra)
	return [...]*[]byte{&e.ID, &e.AggregateType, &e.EventType, &e.AggregateID, &e.Headers, &e.CreatedAt}
}

// emittedLengths is the first line of an emitted event.
type emittedLengths [6]int

// cut reads the line, and returns the content after it, or nil if the line is malformed.
func (l *emittedLengths) cut(content []byte) []byte {
	for i := range l {
		end := byte(' ')
		if i == len(l)-1 {
			end = '\n'
		}
		l[i], content = cutLength(content, end)
	}
	return content
}

const null = -1 // the length of a null

var versionless = []byte("0")

// cutLength reads a length and the byte behind it, which must be end. rest is nil if there is something else.
func cutLength(content []byte, end byte) (n int, rest []byte) {
	for i, c := range content {
		switch {
		case c == end && i > 0:
			return n, content[i+1:]
		case c == '-' && i == 0:
			n = null
		case c < '0' || c > '9' || n == null || n > math.MaxInt32:
			return 0, nil
		default:
			n = 10*n + int(c-'0')
		}
	}
	return 0, nil
}
