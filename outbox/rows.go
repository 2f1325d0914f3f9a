package outbox

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/mapping/binding"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox/event"
)

// Row is a row as it is in the table. Backfills, retries and replays are published from there, and not from
// WAL.
type Row struct {
	Event    event.Event // in memory of its own; its position is not set
	Attempts int         // retried_attempts
	// Unprintable is why Postgres can't send the row, or that it exceeds Columns.MaxBytes; empty: it was read. Otherwise only
	// the id and the status of the event are known.
	Unprintable string
}

// Pending reports whether the row waits to be published.
func (r *Row) Pending() bool { return string(r.Event.Status) == "pending" }

// RowState shows whether a row that was asked for is still to be published: another status, or another
// number of retries, says that something has happened since.
type RowState struct {
	Status   string
	Attempts int // retried_attempts
}

// RowStates reads the states of the rows with these ids. An id that is not in the result
// has no row.
func (t Table) RowStates(ctx context.Context, conn *pgx.Conn, ids []string) (map[string]RowState, error) {
	states := make(map[string]RowState, len(ids))
	tables := t.set()
	for _, part := range tables.split(ids) {
		err := part.Table.lookUp(ctx, conn, part.IDs, part.Table.ID("e")+" as id, "+part.Table.stateColumns(), func(r pgx.CollectableRow) (id string, err error) {
			var state RowState
			err = r.Scan(&id, &state.Status, &state.Attempts)
			states[tables.storedID(part, id)] = state
			return id, err
		})
		if err != nil {
			return nil, fmt.Errorf("read rows of %s: %w", part.Table, err)
		}
	}
	return states, nil
}

// Rows reads the rows with these ids at once, so there should be few. An id that is not in the result has
// no row.
func (t Table) Rows(ctx context.Context, conn *pgx.Conn, ids []string) (map[string]*Row, error) {
	byID := make(map[string]*Row, len(ids))
	tables := t.set()
	for _, part := range tables.split(ids) {
		rows, err := part.Table.WithMaxBytes(t.Columns.MaxBytes).readRows(ctx, conn, part.IDs)
		if err != nil {
			return nil, err
		}
		maps.Copy(byID, tables.withStoredIDs(part, rows))
	}
	return byID, nil
}

// readRows is Rows for one table and its own ids.
func (t Table) readRows(ctx context.Context, conn *pgx.Conn, ids []string) (map[string]*Row, error) {
	byID := make(map[string]*Row, len(ids))
	if len(ids) == 0 {
		return byID, nil
	}
	err := t.lookUpAs(ctx, conn, ids, t.rowColumns(), t.rowResults(), func(r pgx.CollectableRow) (string, error) {
		row, err := t.scanRow(r)
		if err == nil {
			byID[string(row.Event.ID)] = row
		}
		return string(row.Event.ID), err
	})
	if Unprintable(err) {
		return t.rowsApart(ctx, conn, ids, err)
	}
	return byID, fault.Wrap(err, "read rows of %s", t)
}

// FirstRows reads the rows of the first of these ids, until they have limit bytes; the last row may exceed
// it. It returns the rows, and for how many ids, from the front, they are the answer: an id among these
// without a row is gone. Rows that are not in the partition that their id implies are read afterwards, with
// the same limit.
func (t Table) FirstRows(ctx context.Context, conn *pgx.Conn, ids []string, limit int) (byID map[string]*Row, n int, err error) {
	if len(ids) == 0 {
		return map[string]*Row{}, 0, nil
	}
	tables := t.set()
	part, end := tables.split(ids)[0], 0 // the ids up to the first one of another table
	for end < len(part.IDs) && tables.storedID(part, part.IDs[end]) == ids[end] {
		end++
	}
	byID, n, err = part.Table.WithMaxBytes(t.Columns.MaxBytes).readFirstRows(ctx, conn, part.IDs[:end], limit)
	return tables.withStoredIDs(part, byID), n, err
}

// readFirstRows is FirstRows for one table and its own ids.
func (t Table) readFirstRows(ctx context.Context, conn *pgx.Conn, ids []string, limit int) (byID map[string]*Row, n int, err error) {
	byID = map[string]*Row{}
	bytes := limit
	for step := firstStep; n < len(ids) && bytes > 0; { // rows that are read beyond the limit are discarded, so the first steps are short
		some := ids[n:min(n+step, len(ids))]
		taken, size, err := t.rowsInOrder(ctx, conn, some, bytes, byID)
		switch {
		case Unprintable(err) && len(some) > 1: // smaller steps lead to the row that can't be printed
			step = len(some) / 2
			continue
		case Unprintable(err):
			taken, size = 1, 0
			apart, alone := t.rowsApart(ctx, conn, some, err)
			maps.Copy(byID, apart)
			err = alone
		}
		if err != nil {
			return nil, 0, fmt.Errorf("read rows of %s: %w", t, err)
		}
		n, bytes, step = n+taken, bytes-size, 2*step
	}
	if !t.ByTime || len(byID) == n {
		return byID, n, nil
	}
	missing := slices.DeleteFunc(slices.Clone(ids[:n]), func(id string) bool { return byID[id] != nil })
	misplaced, found, err := t.Anywhere().readFirstRows(ctx, conn, missing, limit)
	maps.Copy(byID, misplaced)
	if found < len(missing) {
		n = slices.Index(ids, missing[found])
	}
	return byID, n, err
}

// firstStep is how many rows are read at first, while nothing is known of their size.
const firstStep = 16

// rowsInOrder adds rows of the first of these ids to byID, until they have so many bytes. It returns the
// number of ids that this answers, and the size in bytes. It relies on a nested loop, which LookupSettings
// leave as the only join: that follows the order of the list, so an id that was skipped has no row.
func (t Table) rowsInOrder(ctx context.Context, conn *pgx.Conn, ids []string, bytes int, byID map[string]*Row) (n, size int, err error) {
	l := t.NewList(pgx.NamedArgs{}, "listed", ids)
	rows, err := conn.Query(ctx, `select `+t.rowResults()+` from `+l.Unnested()+`, lateral (`+l.Found(t.rowColumns())+`) as r`, l.args)
	if err != nil {
		return 0, 0, err
	}
	defer rows.Close()
	for size < bytes && rows.Next() {
		row, err := t.scanRow(rows)
		if err != nil {
			return 0, 0, err
		}
		id := string(row.Event.ID)
		at := slices.Index(ids[n:], id)
		if at < 0 {
			return 0, 0, fmt.Errorf("row %s is out of order, or several rows have this id (OUTBOX_COLUMN_ID)", id)
		}
		byID[id] = row
		n, size = n+at+1, size+row.Event.Size()
	}
	if size < bytes {
		n = len(ids)
	}
	return n, size, rows.Err()
}

// rowColumns are the columns of a row e that rowResults takes.
func (t Table) rowColumns() string { return t.stateColumns() + ", " + t.values() }

// stateColumns are the columns of a row e that make its RowState.
func (t Table) stateColumns() string {
	m := t.Mapping()
	return m.State() + "::text as status, " + m.Attempts() + " as retried_attempts"
}

// WithMaxBytes returns the table for reading only events up to that size.
func (t Table) WithMaxBytes(size int) Table {
	t.Columns.MaxBytes = size
	return t
}

// rowResults selects from a row r of rowColumns, and adds the event's size. Postgres sends only the small values of an event that
// is too large.
func (t Table) rowResults() string {
	var sizes []string
	fields := binding.New(t.Columns, &event.Event{}).Fields
	for i, field := range fields {
		value := fmt.Sprintf("r.value%d", i)
		if isBytes := field.Usual == "payload" && t.Columns.Bytea(); !isBytes && t.Columns.Charset.Name != "UTF8" {
			value = "convert_to(" + value + ", 'UTF8')"
		}
		sizes = append(sizes, "coalesce(octet_length("+value+"), 0)")
	}
	size := "0::bigint + " + strings.Join(sizes, " + ")
	results := "r.status, r.retried_attempts"
	for i, field := range fields {
		results += fmt.Sprintf(", case when octet_length(r.value%[1]d) <= %[2]d or %[3]s <= %[4]d then r.value%[1]d end as %[5]s",
			i, event.SmallValue, size, t.maxBytes(), postgres.Quote(field.Name))
	}
	return results + ", " + size + " as event_size"
}

func (t Table) maxBytes() int { return cmp.Or(t.Columns.MaxBytes, math.MaxInt32) }

// scanRow reads one row of rowResults.
func (t Table) scanRow(r pgx.CollectableRow) (*Row, error) {
	row := &Row{}
	var state []byte
	bound := binding.New(t.Columns, &row.Event)
	dest := append(make([]any, 0, len(bound.Fields)+3), &state, &row.Attempts)
	for _, field := range bound.Fields {
		dest = append(dest, field.Value)
	}
	var size int
	err := r.Scan(append(dest, &size)...)
	bound.Finish()
	row.Event.Status = state
	if size > t.maxBytes() {
		row.Unprintable = event.TooLarge(size, t.maxBytes())
	}
	return row, err
}

// values lists the event's columns in the order of their binding. A column that the table lacks is read as
// null.
func (t Table) values() string {
	var list []string
	for i, field := range binding.New(t.Columns, &event.Event{}).Fields {
		value := "null::text"
		if t.Layout.Columns[field.Name] {
			value = t.Mapping().Value(field)
		}
		list = append(list, fmt.Sprintf("%s as value%d", value, i))
	}
	return strings.Join(list, ", ")
}
