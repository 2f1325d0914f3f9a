package event

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"outbox-relay/internal/postgres/charset"
)

// Columns says which columns of the table make an event.
type Columns struct {
	// Names are the table's own names of columns, by their usual ones. What is not
	// in it has its usual name, or with AsIs doesn't exist.
	Names map[string]string
	Extra []string // beyond the fields of Event: those that the subject names, and those of HeaderColumns
	// HeaderColumns give headers, in addition to the column headers.
	HeaderColumns []HeaderColumn
	// HeaderConstants are further headers of every message.
	HeaderConstants []Constant
	// Zone is that of the columns of type timestamp; nil: UTC.
	Zone *time.Location
	// DueAtSecond makes an insert due at the second time, if the clocks show its due time twice. It is set only to match the
	// messages of a release with that rule.
	DueAtSecond bool
	// Payload is the type of the payload, as format_type has it: Layout says it.
	// Empty: jsonb.
	Payload string
	// ID is the type of the id, with its collation unless that is the database's: what
	// the order of the rows is by. Layout says it. Empty: text.
	ID string
	// Charset is the encoding of the database's text: Layout says it.
	Charset charset.Charset
	// First is the first of several tables; zero: the relay has only one. With several, the subject's {schema} and {table} are
	// no columns, but the names of the event's table.
	First TableName
	// MaxBytes is the size of the largest event that is read from the table; 0 means no limit.
	MaxBytes int

	// AsIs says that the table has none of the relay's columns. Its marker, if any, is status and published_at in Names.
	AsIs bool
	// Statuses are the values of the status column of such a table.
	Statuses Statuses
	// PayloadColumns make the payload, as a JSON object, if such a table has no payload column.
	PayloadColumns []string
	// PayloadNames has the names of the members that aren't named as their columns.
	PayloadNames map[string]string
	// PayloadConstants are further members of that object, in their order.
	PayloadConstants []Constant
	// Order is the column by which rows from such a table are published; empty: see mapping.Table.Rank.
	Order string
	// Types are those of the first table's columns, by their own names: Layout says them.
	Types map[string]string

	// FollowsRows says that an event is a row that is pending and due, as it is once its transaction is visible. Otherwise it
	// is the insert of a pending row.
	FollowsRows bool
	// DueAt is the column with the time before which a row isn't published; empty: there is none. It needs FollowsRows.
	DueAt string
}

// HeaderColumn is a column of Columns.Extra with the name of its header.
type HeaderColumn struct{ Column, Name string }

// Constant is a header, or a member of the payload, that has the same value in every message.
type Constant struct {
	Name     string
	Value    []byte // never nil
	IsNumber bool   // in a payload, it gets no quotes
	After    int    // how many columns come before it in its list
}

// Statuses lists the values that mean each state. The relay writes the first of a list. An ignored row is no event.
type Statuses struct{ Pending, Published, Failed, Ignored []string }

// Field is a column and where its value goes.
type Field struct {
	Usual    string // its name in a table that migrate made; empty for an extra one
	Name     string // in this table
	Value    *[]byte
	Required bool // the table must have it
}

// Several reports whether the relay has several tables.
func (c Columns) Several() bool { return c.First != (TableName{}) }

// Fields binds the columns to the event's fields. e.Extra is made if needed.
func (c Columns) Fields(e *Event) []Field {
	if len(e.Extra) != len(c.Extra) {
		e.Extra = make([][]byte, len(c.Extra))
	}
	fields := []Field{
		{"id", "", &e.ID, true},
		{"version", "", &e.Version, true},
		{"aggregate_type", "", &e.AggregateType, true},
		{"aggregate_id", "", &e.AggregateID, false},
		{"event_type", "", &e.EventType, true},
		{"payload", "", &e.Payload, true},
		{"headers", "", &e.Headers, false},
		{"status", "", &e.Status, true},
		{"created_at", "", &e.CreatedAt, true},
	}
	for i := range fields {
		fields[i].Name = c.Name(fields[i].Usual)
	}
	if c.AsIs {
		fields = mappedFields(fields)
	}
	if c.DueAt != "" {
		fields = append(fields, Field{"due_at", c.DueAt, &e.DueAt, true})
	}
	for i, name := range c.Extra {
		fields = append(fields, Field{"", name, &e.Extra[i], true})
	}
	return fields
}

// mappedFields leaves out the fields for which a table has no column, and the status, which its marker gives. Every
// event has an id and a payload.
func mappedFields(fields []Field) []Field {
	mapped := fields[:0]
	for _, f := range fields {
		if f.Usual == "id" || f.Usual == "payload" || f.Name != "" && f.Usual != "status" {
			mapped = append(mapped, Field{f.Usual, cmp.Or(f.Name, f.Usual), f.Value, true})
		}
	}
	return mapped
}

// Name is the table's own name of a column. It is empty if the table has none.
func (c Columns) Name(usual string) string {
	switch usual {
	case "due_at":
		return c.DueAt
	case "order":
		return c.Order
	}
	if name := c.Names[usual]; name != "" || c.AsIs {
		return name
	}
	return usual
}

// Find returns where the value of a column goes that is called by its usual name
// otherwise by the table's own; nil: no event has it.
func (c Columns) Find(e *Event, name string) *[]byte {
	if name == "" {
		return nil
	}
	fields := c.Fields(e)
	i := slices.IndexFunc(fields, func(f Field) bool { return f.Usual == name })
	if i < 0 {
		i = slices.IndexFunc(fields, func(f Field) bool { return f.Name == name })
	}
	if i < 0 {
		return nil
	}
	return fields[i].Value
}

// Required names the columns without which a row is no event.
func (c Columns) Required() []string {
	if !c.AsIs {
		return c.list(true)
	}
	names := slices.AppendSeq(slices.Concat(c.Extra, c.PayloadColumns), maps.Values(c.Names))
	names = slices.DeleteFunc(append(names, c.DueAt, c.Order), func(name string) bool { return name == "" })
	slices.Sort(names)
	return slices.Compact(names)
}

// Optional names the columns that a table may lack.
func (c Columns) Optional() []string { return c.list(false) }

func (c Columns) list(required bool) []string {
	var names []string
	for _, field := range c.Fields(&Event{}) {
		if field.Required == required {
			names = append(names, field.Name)
		}
	}
	return names
}

// Unknown returns those of the columns that no event has.
func (c Columns) Unknown(columns []string) []string {
	known := append(c.Required(), c.Optional()...)
	return slices.DeleteFunc(slices.Clone(columns), func(name string) bool { return slices.Contains(known, name) })
}

// Bytea reports whether the payload is bytes, and not text.
func (c Columns) Bytea() bool { return c.Payload == "bytea" }
