package outbox

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
)

// initHint is for a user who has set no variables for a table of their own.
const initHint = "for an outbox of your application's own, run `outbox-relay init`"

// remedy says what to do about columns that the table lacks. They are missing because a variable names a
// wrong column, because the subject needs one that is not there, or because migrate has not run.
func remedy(c event.Columns, missing []string) string {
	for usual, name := range c.Names {
		if slices.Contains(missing, name) {
			return "correct OUTBOX_COLUMN_" + strings.ToUpper(usual)
		}
	}
	if slices.Contains(missing, c.DueAt) {
		return "add it to the table, or correct OUTBOX_COLUMN_DUE_AT"
	}
	if slices.Contains(missing, c.Order) {
		return "correct OUTBOX_COLUMN_ORDER"
	}
	for _, name := range c.Extra {
		switch {
		case !slices.Contains(missing, name):
		case isHeaderColumn(c, name):
			return "add it, or leave it out of OUTBOX_HEADER_COLUMNS; " + constantHint
		default:
			return "add it, or leave it out of OUTBOX_SUBJECT"
		}
	}
	switch {
	case c.AsIs:
		return "correct OUTBOX_PAYLOAD_COLUMNS; " + constantHint
	case c.Names != nil:
		return "as the table's owner, run `outbox-relay migrate`, which adds it"
	}
	return "as the table's owner, add it, or restore its name; " + initHint
}

// Column is the table's own name of a column, by its usual name, quoted for SQL.
func (t Table) Column(usual string) string { return postgres.Quote(t.Columns.Name(usual)) }

// ID is the id of a row of the table, as text. Whatever the type of the id, this is the text that pgoutput
// sends.
func (t Table) ID(row string) string { return row + "." + t.Column("id") + "::text" }

// order is the expression that sorts the rows e: the id in its own type. Its text would sort 10 before 9,
// and would not have the column's collation.
func (t Table) order() string { return "e." + t.Column("id") }

// ordered turns an id's text into a value that compares as the rows are sorted.
func (t Table) ordered(text string) string {
	return "(" + text + "::" + cmp.Or(t.Columns.ID, "text") + ")"
}

// Mapping returns the pieces of SQL for the rows of the first table. A table that is used as it is must come from As,
// Resolve or Inspect.
func (t Table) Mapping() mapping.Table {
	m := mapping.Table{Name: t.String(), Columns: t.Columns, Types: t.Layout.types, NoCTID: t.Layout.noCTID || t.ByTime, Unindexed: t.Layout.unindexed,
		NoSystemColumns: t.Layout.columnsOnly, Deletes: t.Mode == Delete, ReadOnly: t.Columns.AsIs && t.Mode == Keep}
	if t.OwnSchema != "" {
		m.Failures = t.Kept(postgres.FailuresTable)
	}
	return m
}

// checkZone refuses a zone that Postgres doesn't know.
func checkZone(ctx context.Context, conn *pgx.Conn, zone *time.Location) error {
	if zone == nil {
		return nil
	}
	_, err := conn.Exec(ctx, `select now() at time zone $1::text`, pgtime.ZoneName(zone))
	if postgres.HasCode(err, pgerrcode.InvalidParameterValue) && postgres.Names(err, pgtime.ZoneName(zone)) {
		return &fault.Error{What: "Postgres doesn't know the time zone " + pgtime.ZoneName(zone), Remedy: "in OUTBOX_TIME_ZONE, write a name from pg_timezone_names"}
	}
	return err
}

// constantHint is for a column that is missing because a shell has removed a constant's quotes.
const constantHint = "if you meant a constant, write 'text':name, with double quotes around the list in a shell or an env file"

// isHeaderColumn reports whether OUTBOX_HEADER_COLUMNS names the column.
func isHeaderColumn(c event.Columns, name string) bool {
	return slices.ContainsFunc(c.HeaderColumns, func(h event.HeaderColumn) bool { return h.Column == name })
}

// extraVariable returns the variable that names one of the extra columns.
func extraVariable(c event.Columns, name string) string {
	if isHeaderColumn(c, name) {
		return "OUTBOX_HEADER_COLUMNS"
	}
	return "OUTBOX_SUBJECT"
}
