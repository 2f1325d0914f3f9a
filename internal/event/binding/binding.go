// Package binding makes an event of a row's values. The decoder and the statements that read the table both use it,
// so a row gives the same event from either. It is pure.
package binding

import (
	"bytes"
	"slices"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/postgres/pgtime"
)

// Binding connects the columns of a table with one event. The caller sets each field to the text of its column's
// output function, and then calls Finish. Not safe for concurrent use.
type Binding struct {
	// Fields has the columns to read. A column with several uses has a field for each.
	Fields []event.Field
	// Constants are those of the headers and the payload. A row's version has their values after those of the fields.
	Constants []event.Constant

	columns                event.Columns
	event                  *event.Event
	absent                 []event.Field // of the event, for which the table has no column
	members                []event.Field // of a payload that is made of columns
	status, publishedAt    []byte        // the marker's values
	createdAt, payload     []byte        // memory for the event's values
	rawCreatedAt, rawDueAt []byte        // as their columns have them
	hasher                 rowversion.Hasher
}

// Member is the usual name of the fields of OUTBOX_PAYLOAD_COLUMNS.
const Member = "payload_member"

// New binds the columns to the event.
func New(c event.Columns, e *event.Event) *Binding {
	b := &Binding{Fields: c.Fields(e), Constants: slices.Concat(c.HeaderConstants, c.PayloadConstants), columns: c, event: e}
	if !c.AsIs {
		return b
	}
	isAbsent := func(f event.Field) bool { return f.Usual != "" && c.Name(f.Usual) == "" }
	b.absent = slices.DeleteFunc(event.Columns{Extra: c.Extra}.Fields(e), func(f event.Field) bool { return !isAbsent(f) })
	b.Fields = slices.DeleteFunc(append(b.Fields,
		event.Field{Usual: "status", Name: c.Name("status"), Value: &b.status},
		event.Field{Usual: "published_at", Name: c.Name("published_at"), Value: &b.publishedAt}), isAbsent)
	for _, name := range c.PayloadColumns {
		b.members = append(b.members, event.Field{Usual: Member, Name: name, Value: new([]byte)})
	}
	b.Fields = append(b.Fields, b.members...)
	return b
}

// keptMemory is the size of the largest payload whose memory is used again.
const keptMemory = 1 << 20

// Finish gives the event the form that the built-in table has by itself. The values that it computes are valid until
// the next call.
func (b *Binding) Finish() {
	e := b.event
	b.rawCreatedAt = e.CreatedAt
	b.rawDueAt = e.DueAt
	convertDueTime := pgtime.ToFirstUTC
	if b.columns.DueAtSecond {
		convertDueTime = pgtime.ToUTC
	}
	e.CreatedAt = pgtime.ToUTC(e.CreatedAt, b.columns.Zone)
	e.DueAt = convertDueTime(pgtime.ToTimestamp(e.DueAt), b.columns.Zone)
	if !b.columns.AsIs {
		return
	}
	for _, field := range b.absent {
		*field.Value = nil
	}
	if b.columns.Types[b.columns.Name("id")] == "character" {
		e.ID = bytes.TrimRight(e.ID, " ")
	}
	e.Status = b.readMarker()
	b.createdAt = pgtime.AppendUTC(b.createdAt[:0], e.CreatedAt)
	e.CreatedAt = nil
	if len(b.createdAt) > 0 {
		e.CreatedAt = b.createdAt
	}
	if b.members != nil {
		e.Payload = appendObject(b.payload[:0], b.members, &b.columns)
		if cap(e.Payload) <= keptMemory {
			b.payload = e.Payload
		}
	}
}

// Release drops the last row's values, which keep the buffer alive that they were read from.
func (b *Binding) Release() {
	for _, field := range b.Fields {
		*field.Value = nil
	}
	b.rawCreatedAt = nil
	b.rawDueAt = nil
	b.payload = nil
	b.event.Payload = nil
}

// IsVersioned reports whether a field's value is part of a row's version.
func IsVersioned(f event.Field) bool {
	return f.Usual != "id" && f.Usual != "status" && f.Usual != "published_at"
}

// Digest returns the digest of the row's version. Call it after Finish, while the values are valid.
func (b *Binding) Digest() rowversion.Digest {
	for _, field := range b.Fields {
		switch {
		case field.Usual == "created_at":
			b.hasher.Add(b.rawCreatedAt)
		case field.Usual == "due_at":
			b.hasher.Add(b.rawDueAt)
		case IsVersioned(field):
			b.hasher.Add(*field.Value)
		}
	}
	for _, constant := range b.Constants {
		b.hasher.Add(constant.Value)
	}
	return b.hasher.Sum()
}

var (
	pending   = []byte("pending")
	published = []byte("published")
	failed    = []byte("failed")
	ignored   = []byte("ignored")
)

// readMarker applies the rule of mapping.Table.Marker.
func (b *Binding) readMarker() []byte {
	if b.columns.Name("status") == "" && b.publishedAt != nil && pgtime.IsSet(string(b.publishedAt)) {
		return published
	}
	value := bytes.TrimRight(b.status, " ")
	lists := &b.columns.Statuses
	isValue := func(listed string) bool { // Postgres prints a boolean as t or f
		return listed == string(value) || (listed == "true" || listed == "false") && listed[:1] == string(value)
	}
	switch {
	case b.status == nil, slices.ContainsFunc(lists.Pending, isValue):
		return pending
	case slices.ContainsFunc(lists.Published, isValue):
		return published
	case slices.ContainsFunc(lists.Failed, isValue):
		return failed
	case slices.ContainsFunc(lists.Ignored, isValue):
		return ignored
	}
	return []byte("'" + string(value) + "'")
}
