package mapping

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/binding"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/postgres"
)

// This file has the statement that reads whole rows of an outbox by their ids, and turns its results into events.

// Row is a row as it is in the table. Backfills, retries and replays are published from there, and not from WAL.
type Row struct {
	Event event.Event // in memory of its own; its position is not set
	// Unprintable is why Postgres can't send the row, or that it exceeds Columns.MaxBytes; empty: it was read. Otherwise only
	// the id and the status of the event are known.
	Unprintable string
	// Digest identifies the row's version. It is copied to Event.RowVersion only if the relay checks versions before it writes an outcome.
	Digest rowversion.Digest
}

// Pending reports whether the row waits to be published.
func (r *Row) Pending() bool { return string(r.Event.Status) == "pending" }

// RowScanner reads the rows of one table. Not safe for concurrent use.
type RowScanner struct {
	table    Table
	maxBytes int
	binding  *binding.Binding
	dest     []any // the fields below

	event event.Event
	state []byte
	xmin  pgtype.Uint32
	size  int
}

// NewRowScanner returns the scanner of a table.
func NewRowScanner(table Table) *RowScanner {
	s := &RowScanner{table: table, maxBytes: cmp.Or(table.Columns.MaxBytes, math.MaxInt32)}
	s.binding = binding.New(table.Columns, &s.event)
	s.dest = []any{&s.state, &s.xmin}
	for _, field := range s.binding.Fields {
		s.dest = append(s.dest, (*pgtype.DriverBytes)(field.Value))
	}
	s.dest = append(s.dest, &s.size)
	return s
}

// Columns returns the columns of a row e that Select takes. present has the names of the table's columns: another is read as null.
func (s *RowScanner) Columns(present map[string]bool) string {
	columns := s.table.State() + "::text as status, " + s.table.Xmin() + " as written_by"
	for i, field := range s.binding.Fields {
		value := "null::text"
		if present[field.Name] {
			value = s.table.Value(field)
		}
		columns += fmt.Sprintf(", %s as value%d", value, i)
	}
	return columns
}

// Select returns the query for a FROM list whose item r has these columns. Postgres sends only the small values of an event that
// is too large. OFFSET 0 has it compute the size once.
func (s *RowScanner) Select(from string) string {
	results := "r.status, r.written_by"
	size := []string{"0::bigint"}
	for i, field := range s.binding.Fields {
		value := fmt.Sprintf("r.value%d", i)
		results += fmt.Sprintf(", case when r.event_size <= %d or octet_length(%s) <= %d then %[2]s end as %[4]s",
			s.maxBytes, value, event.SmallValue, postgres.Quote(field.Name))
		if isBytes := field.Usual == "payload" && s.table.Columns.Bytea(); !isBytes && s.table.Columns.Charset.Name != "UTF8" {
			value = "convert_to(" + value + ", 'UTF8')"
		}
		size = append(size, "coalesce(octet_length("+value+"), 0)")
	}
	return "select " + results + ", r.event_size from (select r.*, " + strings.Join(size, " + ") + " as event_size from " + from + " offset 0) as r"
}

// Scan reads the next row.
func (s *RowScanner) Scan(r pgx.CollectableRow) (*Row, error) {
	row := &Row{}
	if err := r.Scan(s.dest...); err != nil {
		return row, err
	}
	s.binding.Finish()
	s.event.Status = s.state
	s.event.CopyTo(&row.Event, nil)
	if s.size > s.maxBytes {
		row.Unprintable = event.TooLarge(s.size, s.maxBytes)
	}
	if row.Unprintable == "" {
		row.Digest = s.binding.Digest()
	}
	if s.table.ChecksVersions() {
		row.Event.RowVersion = rowversion.Version{Digest: row.Digest, Xmin: s.xmin.Uint32}
	}
	return row, nil
}

// ScanFirst passes the rows of the first ids to take, until they have so many bytes. It returns the number of ids that this answers,
// and the size in bytes. It relies on a nested loop, which outbox.LookupSettings leave as the only join: that follows the order
// of the ids, so one that was skipped has no row.
func (s *RowScanner) ScanFirst(rows pgx.Rows, ids []string, bytes int, take func(id string, row *Row)) (n, size int, err error) {
	defer rows.Close()
	defer s.binding.Release() // each table has a scanner
	for size < bytes && rows.Next() {
		row, err := s.Scan(rows)
		if err != nil {
			return 0, 0, err
		}
		at := slices.IndexFunc(ids[n:], func(id string) bool { return id == string(row.Event.ID) })
		if at < 0 {
			return 0, 0, fmt.Errorf("row %s is out of order, or several rows have this id (OUTBOX_COLUMN_ID)", quote.Cut(string(row.Event.ID)))
		}
		n += at + 1
		size += row.Event.Size()
		take(ids[n-1], row)
	}
	if size < bytes {
		n = len(ids)
	}
	return n, size, rows.Err()
}
