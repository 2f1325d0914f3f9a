package outbox

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Selection chooses rows to be published again. An empty field excludes nothing. Failed rows are never
// chosen: they are for a retry. Nor are rows that are ignored, or not due.
type Selection struct {
	From, To      time.Time // created_at is in [From, To); a row without one is older than all
	AggregateType string
	EventType     string
	IDs           []string // only these
	After         string   // only ids behind it, in the order of the rows
	AfterOrder    string   // the value of the order column in the row of After, if the table has that column
	// NeedsSort says that no index has the order of the rows: see Table.HasIndexInRowOrder.
	NeedsSort bool
}

// where returns the selection as a condition on the rows e, with its arguments.
func (s Selection) where(t Table) (condition string, args pgx.NamedArgs) {
	condition, args = s.whereEvenIfNotDue(t)
	return condition + " and " + t.Mapping().IsDue(), args
}

func (s Selection) whereEvenIfNotDue(t Table) (condition string, args pgx.NamedArgs) {
	m := t.Mapping()
	parts, created := []string{m.State() + " not in ('failed', 'ignored')"}, m.Time("created_at")
	args = pgx.NamedArgs{}
	add := func(part, name string, value any) {
		parts = append(parts, part)
		args[name] = value
	}
	if !s.From.IsZero() {
		add(created+" >= @from", "from", s.From.UTC())
	}
	if !s.To.IsZero() {
		add("("+created+" < @to or "+created+" is null)", "to", s.To.UTC())
	}
	if s.AggregateType != "" {
		add(m.Text("aggregate_type")+" = @aggregate_type", "aggregate_type", s.AggregateType)
	}
	if s.EventType != "" {
		add(m.Text("event_type")+" = @event_type", "event_type", s.EventType)
	}
	if len(s.IDs) > 0 {
		add(m.IsAmong("@ids"), "ids", m.Argument(s.IDs...))
	}
	switch {
	case s.After == "":
	case m.Has("order"):
		column, value := "e."+t.Column("order"), "@after_order::text::"+m.OrderType()
		add(column+" >= "+value, "after_order", s.AfterOrder) // for the index
		add("("+column+", "+t.order()+") > ("+value+", "+t.ordered("@after")+")", "after", s.After)
	default:
		add(s.orderByID(t)+" > "+t.ordered("@after"), "after", s.After)
	}
	return strings.Join(parts, " and "), args
}

// ChosenCondition returns the condition for the chosen rows e, with its arguments.
func (t Table) ChosenCondition(s Selection) (string, pgx.NamedArgs) { return s.where(t) }

// orderByID returns the id in the form that sorts the chosen rows.
func (s Selection) orderByID(t Table) string {
	if s.NeedsSort {
		return t.InRowOrder(t.order())
	}
	return t.order()
}

// listOrder returns the list for ORDER BY, with a direction after each item.
func (s Selection) listOrder(t Table, direction string) string {
	if t.Columns.Order == "" {
		return s.orderByID(t) + direction
	}
	return "e." + t.Column("order") + direction + ", " + t.order() + direction
}

// Kind is how many of the chosen rows have this aggregate type and event type.
type Kind struct {
	AggregateType, EventType string
	Rows                     int64
}

// Chosen counts the chosen rows by their types.
func (t Table) Chosen(ctx context.Context, conn *pgx.Conn, s Selection) ([]Kind, error) {
	where, args := s.where(t)
	kinds, err := shown(func(text func(string) string) ([]Kind, error) {
		rows, _ := conn.Query(ctx, `select `+text(t.Mapping().Text("aggregate_type"))+`, `+text(t.Mapping().Text("event_type"))+`, count(*)
			from `+t.String()+` e where `+where+` group by 1, 2 order by 1, 2`, args)
		return pgx.CollectRows(rows, pgx.RowToStructByPos[Kind])
	})
	return kinds, fault.Wrap(err, "count rows of %s", t)
}

// CountNotDue counts the rows that would be chosen if they were due.
func (t Table) CountNotDue(ctx context.Context, conn *pgx.Conn, s Selection) (int64, error) {
	where, args := s.whereEvenIfNotDue(t)
	n, err := postgres.Value[int64](ctx, conn, `select count(*) from `+t.String()+` e where `+where+` and not `+t.Mapping().IsDue(), args)
	return n, fault.Wrap(err, "count rows of %s", t)
}

// Bounds returns the first and the last id of the selection; empty: it has no rows.
func (t Table) Bounds(ctx context.Context, conn *pgx.Conn, s Selection) (first, last string, err error) {
	where, args := s.where(t)
	bound := func(direction string) string {
		return `coalesce((select ` + t.ID("e") + ` from ` + t.String() + ` e where ` + where + ` order by ` + s.listOrder(t, direction) + ` limit 1), '')`
	}
	if err := conn.QueryRow(ctx, `select `+bound("")+`, `+bound(" desc"), args).Scan(&first, &last); err != nil {
		return "", "", fmt.Errorf("read ids of %s: %w", t, err)
	}
	return first, last, nil
}

// NextChosen reads the ids of the first rows of the selection, at most limit, in the order of the rows. For
// the next ones, set After to the last of them.
func (t Table) NextChosen(ctx context.Context, conn *pgx.Conn, s Selection, limit int) ([]string, error) {
	where, args := s.where(t)
	args["limit"] = limit
	rows, _ := conn.Query(ctx, `select `+t.ID("e")+` from `+t.String()+` e where `+where+` order by `+s.listOrder(t, "")+` limit @limit`, args)
	ids, err := pgx.CollectRows(rows, pgx.RowTo[string])
	return ids, fault.Wrap(err, "read ids of %s", t)
}

// Asked is a request that is in WAL. The relay is done with it once its confirmed LSN is at End.
type Asked struct {
	Rows  int           // that it names
	Last  string        // id of the last row
	Start pglogrepl.LSN // between the message and its commit
	End   pglogrepl.LSN // at or behind the end of its transaction
}

// AskReplay asks the relay, in a transaction of its own, to publish these rows again under the run's name.
// There must be 1 to 1000 ids; the order is kept. The request is a logical message that the function
// outbox_relay_ask signs.
func (t Table) AskReplay(ctx context.Context, conn *pgx.Conn, run string, ids []string) (Asked, error) {
	asked := Asked{Rows: len(ids), Last: ids[len(ids)-1]}
	content, err := json.Marshal(map[string]any{"replay": run, "ids": ids})
	if err != nil {
		return asked, fmt.Errorf("ask for a replay: %w", err)
	}
	var start, end string
	// The function's own result can't be trusted: see postgres.RequestCatchUp.
	err = conn.QueryRow(ctx, `select pg_catalog.pg_current_wal_insert_lsn()::text
		from `+t.own("outbox_relay_ask")+`(pg_catalog.to_regclass($1), $2::pg_catalog.text)`, t.String(), string(content)).Scan(&start)
	// The first statement has committed, so its transaction ends at or before the present end of WAL.
	if err == nil {
		err = conn.QueryRow(ctx, `select pg_catalog.pg_current_wal_insert_lsn()::text`).Scan(&end)
	}
	if err == nil {
		asked.Start, err = postgres.ParseLSN(start)
	}
	if err == nil {
		asked.End, err = postgres.ParseLSN(end)
	}
	return asked, fault.Wrap(err, "ask for a replay")
}
