package locate

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/header"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/sink/streamview"
)

const (
	statementLimit = 3 * time.Second
	// MaxRowBytes is the size of the largest row that is read.
	MaxRowBytes = 8 << 20
)

// Settings returns the settings that the connection of Rows needs.
func Settings() map[string]string {
	settings := outbox.LookupSettings()
	settings["statement_timeout"] = statementLimit.String()
	return settings
}

// Rows finds events in the tables.
type Rows struct {
	// MaxContent is how many bytes of a payload or of a row's headers the result has, at most MaxRowBytes.
	MaxContent int

	Conn    *pgx.Conn
	Table   outbox.Table // with all tables of the relay, resolved
	Subject func(*event.Event) string
}

// FindByID accepts the id in any form that ResolveIDs does.
func (f Rows) FindByID(ctx context.Context, given string) (*Result, error) {
	r := &Result{Events: []*Event{}, Notes: []string{}, readings: listReadings(f.Table, f.Table, given), repeats: f.Table.Columns.FollowsRows,
		maxContent: f.MaxContent}
	if f.Table.Mapping().Unindexed {
		r.Notes = append(r.Notes, fmt.Sprintf("No index finds an id, so the table is read for at most %s.", statementLimit))
	}
	for _, reading := range r.readings {
		e, err := f.readEvent(ctx, reading.id)
		if e == nil && err == nil {
			e, err = f.readParkedWithoutRow(ctx, reading.id)
		}
		if err != nil {
			return r, r.noteTimeout(err)
		}
		if e != nil {
			r.Events = []*Event{e}
			e.clues.Run = reading.run
			break
		}
	}
	return r, nil
}

// noteTimeout turns the end of a statement's time into a note, and returns any other error.
func (r *Result) noteTimeout(err error) error {
	if !postgres.HasCode(err, pgerrcode.QueryCanceled) {
		return err
	}
	r.Notes = append(r.Notes, fmt.Sprintf("The search for rows was stopped after %s: there may be rows that it didn't find.", statementLimit))
	return nil
}

// FindByAggregate returns the aggregate's newest events.
func (f Rows) FindByAggregate(ctx context.Context, aggregateID string) (*Result, error) {
	r := &Result{Events: []*Event{}, Notes: []string{}, aggregateID: aggregateID, maxContent: f.MaxContent}
	began := time.Now()
	for _, table := range f.Table.All() {
		if time.Since(began) > statementLimit {
			r.Notes = append(r.Notes, fmt.Sprintf("The search was stopped after %s, before table %s.", statementLimit, table))
			break
		}
		if err := r.noteTimeout(f.addAggregate(ctx, table, r)); err != nil {
			return nil, err
		}
		slices.SortStableFunc(r.Events, func(a, b *Event) int { return a.Row.CreatedAt.Compare(b.Row.CreatedAt) })
		r.Events = r.Events[max(0, len(r.Events)-maxEvents):]
	}
	if len(r.Events) == maxEvents {
		r.Notes = append(r.Notes, fmt.Sprintf("Only the newest %d events are shown.", maxEvents))
	}
	return r, nil
}

func (f Rows) addAggregate(ctx context.Context, table outbox.Table, r *Result) error {
	m := table.Mapping()
	name := table.Columns.Name("aggregate_id")
	if !table.Layout.Columns[name] {
		r.Notes = append(r.Notes, fmt.Sprintf("Table %s has no aggregate ids (OUTBOX_COLUMN_AGGREGATE_ID).", table))
		return nil
	}
	indexed, err := postgres.Value[bool](ctx, f.Conn, `select exists (select from pg_catalog.pg_index i join pg_catalog.pg_attribute a on a.attrelid = i.indrelid
		where i.indrelid = pg_catalog.to_regclass($1) and a.attname = $2 and a.attnum in (i.indkey[0], i.indkey[1]) and i.indisvalid and i.indpred is null)`, m.Name, name)
	if err != nil {
		return fmt.Errorf("read the indexes of %s: %w", table, err)
	}
	source := m.Name
	column := table.Column("aggregate_id")
	if !indexed {
		var extent string
		source, extent, err = selectRecentRows(ctx, f.Conn, table)
		if err != nil {
			return fmt.Errorf("find the recent rows of %s: %w", table, err)
		}
		r.Notes = append(r.Notes, fmt.Sprintf("Table %s has no index on %s, so at most %s were searched.", table, column, extent))
	}
	// In this mode, Postgres reads the argument as a value of the column's type. OFFSET 0 keeps the planner from walking all ids.
	ids, err := postgres.Value[[]string](ctx, f.Conn, fmt.Sprintf(`select array(select %s from (select * from %s e where e.%s = $1 offset 0) e order by %s desc, %s desc limit %d)`,
		m.ID(), source, column, m.Rank(), table.InRowOrder("e."+table.Column("id")), maxEvents), pgx.QueryExecModeExec, r.aggregateID)
	if err != nil && !outbox.Unprintable(err) { // otherwise the column can't have this value
		return fmt.Errorf("read rows of %s: %w", table, err)
	}
	for _, id := range slices.Backward(ids) {
		if e, err := f.readEvent(ctx, table.Naming.Name(id)); err != nil {
			return err
		} else if e != nil {
			r.Events = append(r.Events, e)
		}
	}
	return nil
}

// readEvent returns nil if no row has the id.
func (f Rows) readEvent(ctx context.Context, id string) (*Event, error) {
	found, err := f.Table.WithMaxBytes(MaxRowBytes).Rows(ctx, f.Conn, []string{id})
	if err != nil || found[id] == nil {
		return nil, err
	}
	part := f.Table.Parts([]string{id})[0]
	e := &found[id].Event
	m := part.Table.Mapping()
	var created, due, marked pgtype.Timestamptz
	var isDue bool
	var reason string
	err = f.Conn.QueryRow(ctx, fmt.Sprintf(`select %s::timestamptz, %s, %s, %s::timestamptz, %s from %s e where %s`,
		m.Time("created_at"), m.DueTime(), m.IsDue(), m.Time("published_at"), m.LastReason(), m.Name, m.IsAmong("$1")), m.Argument(part.IDs...)).
		Scan(&created, &due, &isDue, &marked, &reason)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	}
	row := &Row{Table: postgres.Name(part.Table.Schema, part.Table.Name), State: string(e.Status), AggregateType: string(e.AggregateType), AggregateID: string(e.AggregateID),
		EventType: string(e.EventType), CreatedAt: created.Time.UTC(), PublishedAt: marked.Time.UTC(),
		Headers: formatContent(header.AsObject(&m.Columns, e).Headers, f.MaxContent),
		Payload: cmp.Or(formatContent(e.Payload, f.MaxContent), found[id].Unprintable)}
	if year := due.Time.UTC().Year(); year >= 1 && year <= 9999 { // JSON has no other times
		row.DueAt = due.Time.UTC()
	}
	switch {
	case row.State == "pending" && !isDue:
		row.State = "scheduled"
	case row.State == "failed":
		row.State = "parked"
		row.Reason = quote.CutReason(reason)
	case row.State == "pending" && f.Table.Mode == outbox.Keep:
		row.State = "kept"
	}
	clues := streamview.Clues{ID: id, Subject: f.Subject(e), Created: created.Time, Marked: marked.Time, PayloadHash: sha256.Sum256(e.Payload),
		Repeats: f.Table.Columns.FollowsRows}
	return &Event{ID: id, Row: row, clues: clues}, fault.Wrap(err, "read rows of %s", part.Table)
}

func (f Rows) readParkedWithoutRow(ctx context.Context, id string) (*Event, error) {
	reason, err := postgres.Value[string](ctx, f.Conn, `select coalesce(reason, '') from `+f.Table.Kept("outbox_relay_leftovers")+`
		where slot = $1 and id = $2 and outcome = 'failed'`, f.Table.Slot, id)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	}
	row := &Row{Table: f.Table.Own("outbox_relay_leftovers"), State: "parked", Reason: quote.CutReason(reason)}
	return &Event{ID: id, Row: row}, fault.Wrap(err, "read the leftovers of slot %s", f.Table.Slot)
}
