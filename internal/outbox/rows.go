package outbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/binding"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox/mapping"
)

// RowState shows whether a row that was asked for is still to be published: another status, or another
// number of retries, says that something has happened since.
type RowState struct {
	Status   string
	Attempts int    // retried_attempts
	Version  string // in its stored form; empty unless the relay follows rows
	// IsFollower is true if the row is due, and is parked only because an earlier event of its aggregate is.
	IsFollower bool
}

// RowStates reads the states of the rows with these ids. An id that is not in the result
// has no row.
func (t Table) RowStates(ctx context.Context, conn *pgx.Conn, ids []string) (map[string]RowState, error) {
	states := make(map[string]RowState, len(ids))
	tables := t.set()
	for _, part := range tables.split(ids) {
		m := part.Table.Mapping()
		version := "''"
		if t.Columns.FollowsRows {
			version = m.Version()
		}
		columns := part.Table.ID("e") + " as id, " + part.Table.stateColumns() + ", " + version + " as version, " +
			m.IsFollower() + " and " + m.IsDue() + " as is_follower"
		err := part.Table.lookUp(ctx, conn, part.IDs, columns, func(r pgx.CollectableRow) (id string, err error) {
			var state RowState
			err = r.Scan(&id, &state.Status, &state.Attempts, &state.Version, &state.IsFollower)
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
func (t Table) Rows(ctx context.Context, conn *pgx.Conn, ids []string) (map[string]*mapping.Row, error) {
	byID := make(map[string]*mapping.Row, len(ids))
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
func (t Table) readRows(ctx context.Context, conn *pgx.Conn, ids []string) (map[string]*mapping.Row, error) {
	byID := make(map[string]*mapping.Row, len(ids))
	if len(ids) == 0 {
		return byID, nil
	}
	err := t.scanRows(ctx, conn, ids, byID)
	if Unprintable(err) {
		return t.rowsApart(ctx, conn, ids)
	}
	return byID, err
}

// scanRows adds the rows with these ids to byID.
func (t Table) scanRows(ctx context.Context, conn *pgx.Conn, ids []string, byID map[string]*mapping.Row) error {
	scanner := mapping.NewRowScanner(t.Mapping())
	err := t.lookUpAs(ctx, conn, ids, scanner.Columns(t.Layout.Columns), scanner.Select, func(r pgx.CollectableRow) (string, error) {
		row, err := scanner.Scan(r)
		if err == nil {
			byID[string(row.Event.ID)] = row
		}
		return string(row.Event.ID), err
	})
	return fault.Wrap(err, "read rows of %s", t)
}

// FirstRows reads the rows of the first of these ids, until they have limit bytes; the last row may exceed
// it. It returns the rows, and for how many ids, from the front, they are the answer: an id among these
// without a row is gone. Rows that are not in the partition that their id implies are read afterwards, with
// the same limit.
func (t Table) FirstRows(ctx context.Context, conn *pgx.Conn, ids []string, limit int) (byID map[string]*mapping.Row, n int, err error) {
	if len(ids) == 0 {
		return map[string]*mapping.Row{}, 0, nil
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
func (t Table) readFirstRows(ctx context.Context, conn *pgx.Conn, ids []string, limit int) (byID map[string]*mapping.Row, n int, err error) {
	byID = map[string]*mapping.Row{}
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
			apart, alone := t.rowsApart(ctx, conn, some)
			maps.Copy(byID, apart)
			err = alone
		}
		if err != nil {
			return nil, 0, fmt.Errorf("read rows of %s: %w", t, err)
		}
		n, bytes = n+taken, bytes-size
		step = max(2*step, min(8*step, bytes/(size/taken+1))) // small rows need fewer statements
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

// rowsInOrder adds rows of the first of these ids to byID, as mapping.RowScanner.ScanFirst reads them.
func (t Table) rowsInOrder(ctx context.Context, conn *pgx.Conn, ids []string, bytes int, byID map[string]*mapping.Row) (n, size int, err error) {
	l, scanner := t.NewList(pgx.NamedArgs{}, "listed", ids), mapping.NewRowScanner(t.Mapping())
	rows, _ := conn.Query(ctx, scanner.Select(l.withRows(scanner.Columns(t.Layout.Columns))), l.args)
	return scanner.ScanFirst(rows, ids, bytes, func(id string, row *mapping.Row) { byID[id] = row })
}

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

// ErrNoRow says that the event's row is gone.
var ErrNoRow = errors.New("the row is gone")

// Fill reads the named columns of the event's row. It is for an event that was written to WAL before these
// columns were added to the publication, so that its Relation message did not list them. The values are in
// new memory. ErrNoRow: the application has deleted the row.
func (t Table) Fill(ctx context.Context, conn *pgx.Conn, e *event.Event, names []string) error {
	part := t.Parts([]string{string(e.ID)})[0]
	m, row := part.Table.Mapping(), &event.Event{}
	bound := binding.New(m.Columns, row)
	isMissing := func(name string) bool { return slices.Contains(names, name) }
	lacksMember := slices.ContainsFunc(m.Columns.PayloadColumns, isMissing)
	var list []string
	var dest []any
	for _, field := range bound.Fields {
		if isMissing(field.Name) || lacksMember && field.Usual == binding.Member {
			list, dest = append(list, m.Value(field)), append(dest, field.Value)
		}
	}
	switch err := conn.QueryRow(ctx, `select `+strings.Join(list, ", ")+` from `+m.Name+` e where `+m.IsAmong("$1"), m.Argument(part.IDs...)).Scan(dest...); {
	case errors.Is(err, pgx.ErrNoRows):
		return ErrNoRow
	case err != nil:
		return fmt.Errorf("read %s of event %s: %w", strings.Join(names, ", "), quote.Cut(string(e.ID)), err)
	}
	bound.Finish()
	read := m.Columns.Fields(row)
	for i, field := range m.Columns.Fields(e) {
		if isMissing(field.Name) || lacksMember && field.Usual == "payload" {
			*field.Value = *read[i].Value
		}
	}
	return nil
}

// HasPending reports whether a row is pending.
func (t Table) HasPending(ctx context.Context, conn *pgx.Conn) (bool, error) {
	return t.has(ctx, conn, " = 'pending'")
}

// HasOutcome reports whether a row says that its event was published or has failed.
func (t Table) HasOutcome(ctx context.Context, conn *pgx.Conn) (bool, error) {
	return t.has(ctx, conn, " <> 'pending'")
}

func (t Table) has(ctx context.Context, conn *pgx.Conn, comparison string) (found bool, err error) {
	for _, m := range t.All() {
		err := conn.QueryRow(ctx, `select exists (select from `+m.String()+` e where `+m.Mapping().State()+comparison+`)`).Scan(&found)
		if err != nil || found {
			return found, fault.Wrap(err, "look for rows of %s", m)
		}
	}
	return false, nil
}
