package decoder

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"fmt"

	"outbox-relay/internal/event"
)

// DecodeLarge is Decode for a message that may not fit in memory. It holds only values of the outbox's events: the small ones, and
// others up to limit bytes together. If it leaves a value out, the event has a Defect. The caller skips the unread rest of the message.
func (d *Decoder) DecodeLarge(source Source, limit int) (kind Kind, err error) {
	m := largeMessage{decoder: d, in: input{source: source}, room: limit, leftOut: map[string]int{}}
	switch first := m.in.take(1)[0]; first {
	case 'I':
		kind, err = m.decodeInsert()
	case 'M':
		kind, err = m.decodeLogical()
	case 'O', 'U', 'D', 'T':
	default:
		err = fmt.Errorf("%w: %d bytes don't have the layout of kind %q", ErrMalformed, source.Len(), first)
	}
	if m.in.err != nil {
		return Nothing, m.in.err
	}
	if kind == Insert && len(m.leftOut) > 0 {
		d.Defect = event.TooLarge(m.size, limit)
		d.Event.LeftOut = m.leftOut
	}
	return kind, err
}

// largeMessage is the state of one call of DecodeLarge.
type largeMessage struct {
	decoder *Decoder
	in      input
	room    int            // bytes that values which aren't small may still take
	size    int            // of all values of the event
	leftOut map[string]int // see event.Event.LeftOut
}

// admit reports whether there is room for the value of a field. If not, it leaves the value out.
func (m *largeMessage) admit(field *[]byte, size int) bool {
	m.size += size
	if size <= event.SmallValue {
		return true
	}
	if size <= m.room {
		m.room -= size
		return true
	}
	m.leftOut[m.columnName(field)] = size
	*field = nil
	return false
}

// readValue reads the next n bytes into a field, or skips them if there is no room.
func (m *largeMessage) readValue(field *[]byte, n int) {
	if m.admit(field, n) {
		*field = m.in.take(n)
	} else {
		m.in.skip(n)
	}
}

func (m *largeMessage) decodeInsert() (Kind, error) {
	d := m.decoder
	head := m.in.take(insertHead)
	rel, err := d.beginInsert(head)
	if err != nil {
		return Nothing, err
	}
	m.in.require(int(binary.BigEndian.Uint16(head[5:])) == len(rel.slots))
	for _, slot := range rel.slots {
		m.readColumn(slot)
	}
	m.in.require(m.in.source.Len() == 0)
	if m.in.err != nil {
		return Nothing, m.in.err
	}
	return d.endInsert(rel), nil
}

// readColumn reads a column of a tuple into its field, which is nil if the column is not wanted.
func (m *largeMessage) readColumn(field *[]byte) {
	d := m.decoder
	kind := m.in.take(1)[0]
	if field != nil {
		*field = nil
	}
	if kind == 'n' {
		return
	}
	m.in.require(kind == 't')
	switch n := m.in.takeLength(); {
	case field == nil:
		m.in.skip(n)
	case field == &d.Event.Payload && d.columns.Bytea():
		m.readBytea(field, n)
	case d.columns.Charset.Raw() && n <= max(m.room, event.SmallValue):
		m.convertValue(field, m.in.take(n))
	default:
		m.readValue(field, n)
	}
}

// readBytea decodes \x and hex digits, n bytes in all.
func (m *largeMessage) readBytea(field *[]byte, n int) {
	m.in.require(n >= 2 && string(m.in.take(2)) == `\x`)
	digits := max(n-2, 0)
	if !m.admit(field, digits/2) {
		m.in.skip(digits)
		return
	}
	*field = make([]byte, 0, digits/2)
	m.in.eachPart(digits, func(part []byte) {
		var err error
		*field, err = hex.AppendDecode(*field, part)
		m.in.require(err == nil)
	})
}

// convertValue puts text into a field as UTF-8, in which it can be four times as large.
func (m *largeMessage) convertValue(field *[]byte, text []byte) {
	d := m.decoder
	size := d.columns.Charset.SizeInUTF8(text)
	if !m.admit(field, size) {
		return
	}
	var defect string
	*field, defect = d.columns.Charset.AppendUTF8(make([]byte, 0, size), text)
	d.noteDefect(m.columnName(field), defect)
}

// columnName is empty for a field of an emitted event for which the table has no column.
func (m *largeMessage) columnName(field *[]byte) string {
	for _, f := range m.decoder.binding.Fields {
		if f.Value == field {
			return f.Name
		}
	}
	return ""
}

// decodeLogical decodes a logical message. Only an emitted event is read to its end: no valid request is large.
func (m *largeMessage) decodeLogical() (Kind, error) {
	flags := m.in.take(9)[0] // the LSN follows
	prefix, short := bytes.CutSuffix(m.in.takeThrough(0), []byte{0})
	if !short {
		return Nothing, nil
	}
	size := m.in.takeLength()
	m.in.require(size == m.in.source.Len())
	table, emitted, kind, err := m.decoder.routeMessage(flags == 1, prefix)
	switch {
	case table == nil:
		return kind, err
	case emitted == "":
		m.decoder.BadRequest = fmt.Errorf("read a request: it has %d bytes", size)
		return BadRequest, nil
	}
	return m.decoder.endEmitted(table, m.readEmitted(table, emitted)), nil
}

// readEmitted reads an emitted event, and checks its signature over all values, including those that it leaves out.
func (m *largeMessage) readEmitted(table *Table, prefix string) error {
	e := &m.decoder.Event
	signature := bytes.TrimSuffix(m.in.takeThrough(' '), []byte(" "))
	var malformed error
	unsigned := event.VerifyParts(table.Proof, prefix, e.XID, e.Commit, signature, func(add func([]byte)) {
		m.in.tee = add
		line := m.in.takeThrough('\n')
		malformed = e.ReadEmittedParts(line, m.in.source.Len(), m.readValue)
	})
	return cmp.Or(unsigned, malformed)
}
