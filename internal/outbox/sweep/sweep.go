// Package sweep finds the rows of a table that are pending and due, as a poller would. It only reads.
package sweep

import (
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Query is the sweep of one table.
type Query struct {
	Table outbox.Table
	// Indexed says that an index serves the sweep, so that it reads only rows that are pending and due.
	Indexed bool

	markers  []string // conditions on the row e, of which one holds if the sweep takes it for pending
	complete []string // the markers that miss no pending row
}

// IsPending returns the condition by which the sweep takes the row e for pending.
func (q Query) IsPending() string { return anyOf(q.markers) }

func anyOf(conditions []string) string { return "(" + strings.Join(conditions, " or ") + ")" }

// selectDue returns a query for columns of the rows e that are due, have one of the markers, and meet a condition. It has
// a branch for each range of an index, and each branch ends with the tail.
func selectDue(table outbox.Table, markers []string, columns, condition, tail string) string {
	var branches []string
	m := table.Mapping()
	for _, marker := range markers {
		for _, due := range m.DueRanges() {
			branches = append(branches, "(select "+columns+" from "+m.Name+" e where "+marker+" and "+due+" and "+condition+tail+")")
		}
	}
	return strings.Join(branches, " union all ")
}

// firstByDueTime returns a tail for selectDue with which an index on the due column reads only the first rows.
func firstByDueTime(t outbox.Table, limit string) string {
	m := t.Mapping()
	if !m.Has("due_at") {
		return ""
	}
	return " order by e." + t.Column("due_at") + ", " + m.Rank() + ", e." + t.Column("id") + " limit " + limit
}

// queryWithoutSorts returns a query's only value, by a plan that takes its order from an index wherever it can. If statistics say
// that no row is pending, the planner would otherwise as soon take a poller's index, which also has the scheduled rows.
//
// work is the time from the query's beginning to its end by Postgres's clock, so it has no round trip.
func queryWithoutSorts(send postgres.Send, t outbox.Table, sql string, args ...any) (value [][]byte, work time.Duration, err error) {
	var began, ended time.Time
	var batch pgx.Batch       // it is one transaction
	if t.Layout.Partitioned { // planning all partitions takes longer than reading them
		batch.Queue(postgres.UseGenericPlans)
	}
	const readClock = `select pg_catalog.clock_timestamp() as sweep_clock`
	batch.Queue(readClock + ` from pg_catalog.set_config('enable_sort', 'off', true)`).QueryRow(func(row pgx.Row) error { return row.Scan(&began) })
	batch.Queue(sql, args...).QueryRow(func(row pgx.Row) error { return row.Scan(&value) })
	batch.Queue(readClock).QueryRow(func(row pgx.Row) error { return row.Scan(&ended) })
	err = send(&batch)
	return value, max(0, ended.Sub(began)), err
}

// Find lists the first rows that are pending and due, and that are not parked and have no outcome waiting. They are ordered by
// due time, and then as in a backfill. The ids are those that the relay knows. The duration is how long Postgres has worked.
func (q Query) Find(send postgres.Send, limit int) ([]string, time.Duration, error) {
	t := q.Table
	m := q.Table.Mapping()
	isFree := m.IsLocalTimeDue() + ` and ` + m.State() + ` = 'pending' and not exists (select from ` + t.Kept("outbox_relay_leftovers") + ` l
		where l.slot = $1 and l.id = (` + t.Known(m.ID()) + `) collate "default" and l.waiting offset 0)`
	columns := "e." + t.Column("id") + " as id, " + m.DueTime() + " as due, " + m.Rank() + " as at"
	var tail string
	if q.Indexed {
		tail = firstByDueTime(t, "$2")
	}
	// OFFSET 0 keeps the planner from reading the whole table in the order of its ids. The ids come in the database's encoding, so
	// that one which doesn't convert fails no statement.
	ids, work, err := queryWithoutSorts(send, t, `select array(select pg_catalog.convert_to(id::text, pg_catalog.getdatabaseencoding())
		from (select id from (`+selectDue(t, q.markers, columns, isFree, tail)+` offset 0) as pending order by due nulls first, at, `+t.InRowOrder("id")+` limit $2) as first)`, t.Slot, limit)
	if err != nil {
		return nil, 0, fmt.Errorf("look for pending rows of %s: %w", t, err)
	}
	known := make([]string, len(ids))
	for i, id := range ids {
		known[i] = t.Naming.Name(t.Columns.Charset.Text(string(id)))
	}
	return known, work, nil
}

// CreateIndex returns the statement for an index that serves the sweep. postgres.IndexWarning belongs before it.
//
// The id as a second key orders rows with equal due times. Only a partial index gets it, since Postgres could take any other
// for lookups by id: see inspect.CheckIndexes.
func (q Query) CreateIndex() string {
	t := q.Table
	m := t.Mapping()
	var keys []string
	if m.Has("due_at") {
		keys = append(keys, t.Column("due_at"))
	}
	if m.HasMarker() || len(keys) == 0 {
		keys = append(keys, t.Column("id"))
	}
	statement := fmt.Sprintf("%s%s (%s)", postgres.CreateIndex(t.Layout.Partitioned), t, strings.Join(keys, ", "))
	if !m.HasMarker() {
		return statement
	}
	conditions := make([]string, len(q.complete))
	for i, marker := range q.complete {
		conditions[i] = strings.TrimPrefix(marker, "e.")
	}
	return statement + " WHERE " + strings.Join(conditions, " OR ")
}
