// Package mapping writes the SQL that depends on a table's columns. Statements about rows are made of these pieces,
// so that they are the same for the built-in table and for one that is used as it is. In each piece, e is the row.
//
// mapping.go reads values, key.go finds rows, state.go tells their states, and outcome.go changes them.
// due.go says when a row is due, and version.go whether it has changed. census.go counts rows by their states.
package mapping

import (
	"fmt"
	"slices"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
)

// Table is the mapping of one table.
type Table struct {
	Name      string // quoted for SQL
	Failures  string // postgres.FailuresTable, quoted for SQL; empty: the table is managed, or not migrated yet
	Columns   event.Columns
	Types     map[string]string // of the columns, by their own names
	Unindexed bool              // no index finds an id
	NoCTID    bool              // ctid doesn't identify a row, or the role may not read it
	// NoSystemColumns says that the role may read only some columns, and so neither xmin nor tableoid.
	NoSystemColumns bool
	Deletes         bool // a published row is deleted
	ReadOnly        bool // no row is ever written or locked
}

// IntegerTypes are named as format_type names them.
var IntegerTypes = []string{"bigint", "integer", "smallint"}

// Has reports whether the table has a column with this usual name.
func (t Table) Has(usual string) bool { return t.Columns.Name(usual) != "" }

func (t Table) column(usual string) string { return "e." + postgres.Quote(t.Columns.Name(usual)) }

func (t Table) typeOf(usual string) string { return t.Types[t.Columns.Name(usual)] }

func (t Table) isInteger(usual string) bool { return slices.Contains(IntegerTypes, t.typeOf(usual)) }

// Text returns a column as text for people and their filters. It is empty for NULL, and if there is no such column.
func (t Table) Text(usual string) string {
	if !t.Has(usual) {
		return "''::text"
	}
	return "coalesce(" + t.column(usual) + "::text, '')"
}

// Value returns a column as pgoutput sends it, in a session with postgres.OutputSettings. A bytea payload stays bytes.
// Unlike concat, a cast to text doesn't use the output function of types such as boolean, character and inet.
func (t Table) Value(field event.Field) string {
	column := "e." + postgres.Quote(field.Name)
	switch {
	case field.Usual == "payload" && t.Columns.Bytea():
		return column
	case field.Usual == "payload", t.Types[field.Name] == "text":
		return column + "::text"
	}
	return "case pg_catalog.num_nulls(" + column + ") when 0 then pg_catalog.concat(" + column + ") end"
}

// Time returns a column as a timestamptz or a timestamp in UTC. It is null if there is no such column.
func (t Table) Time(usual string) string {
	switch {
	case !t.Has(usual):
		return "null::timestamptz"
	case t.isInteger(usual):
		return "pg_catalog.to_timestamp(" + t.column(usual) + " / " + t.unitsPerSecond(usual) + ")"
	case t.isLocal(usual):
		return t.inZone(t.column(usual))
	}
	return t.column(usual)
}

// Timestamp is the type without a time zone, as format_type names it.
const Timestamp = "timestamp without time zone"

// isLocal reports whether the column has the times of another zone than UTC, which is that of the session.
func (t Table) isLocal(usual string) bool {
	return t.Columns.Zone != nil && t.typeOf(usual) == Timestamp
}

// inZone converts between a timestamptz and a timestamp in the table's zone.
func (t Table) inZone(time string) string {
	return "(" + time + " at time zone " + quote.Literal(pgtime.ZoneName(t.Columns.Zone)) + ")"
}

// unitsPerSecond applies the rule of pgtime.AppendUTC to a number since 1970.
func (t Table) unitsPerSecond(usual string) string {
	return fmt.Sprintf("case when %[1]s <= 0 then null when %[1]s < %[2]d then 1.0 when %[1]s < %[3]d then 1e3 when %[1]s < %[4]d then 1e6 end",
		t.column(usual), pgtime.SecondsBelow, pgtime.MillisecondsBelow, pgtime.MicrosecondsBelow)
}

// RetainedSince returns the time from which the retention of a published row counts.
func (t Table) RetainedSince() string {
	if t.Has("published_at") {
		return t.Time("published_at")
	}
	return t.Time("created_at")
}

// IsOrderedByID reports whether a higher id counts as a newer row.
func (t Table) IsOrderedByID() bool { return !t.Columns.AsIs || t.isInteger("id") && !t.Has("order") }

// Rank returns the value that orders rows from the table before the id does: the order column, or else the creation time unless the ids
// show the order. It is never null, and its type has the value '-infinity'.
func (t Table) Rank() string {
	switch {
	case t.isInteger("order"):
		return t.column("order") + "::numeric"
	case t.Has("order"):
		return t.column("order")
	case t.IsOrderedByID():
		return "'-infinity'::timestamptz"
	}
	return "coalesce(" + t.Time("created_at") + "::timestamptz, '-infinity')"
}

// OrderType returns the type to compare the order column with.
func (t Table) OrderType() string {
	if t.isInteger("order") {
		return "bigint"
	}
	return t.typeOf("order")
}

// LargeObjectFault describes a payload column that refers to large objects. Both names are as in SQL.
func LargeObjectFault(column, table string) *fault.Error {
	return &fault.Error{What: fmt.Sprintf("column %s of table %s refers to large objects, so consumers would get a number in place of the payload", column, table),
		Remedy: "store the content in the column, as text, jsonb or bytea; with JPA, remove @Lob"}
}
