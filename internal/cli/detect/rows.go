package detect

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event/header"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// row has the values that aren't NULL: bytes as they are, and the others as Postgres prints them.
type row map[*column]string

// Limits of each statement that reads rows.
const (
	recentRows  = 1000
	recentBytes = 16 << 20
)

// readRows returns these columns of the rows that a statement selects.
func (t *table) readRows(ctx context.Context, conn *pgx.Conn, columns []*column, selection string, args ...any) ([]row, error) {
	var list []string
	for _, c := range columns {
		list = append(list, fmt.Sprintf("left(%s::text, %d)", c.SQL, recentBytes/2))
	}
	rows, _ := conn.Query(ctx, fmt.Sprintf(`select texts from (select texts, sum(pg_column_size(texts)) over (rows unbounded preceding) as total
		from (select array[%s]::text[] as texts from (%s limit %d) as chosen) as printed) as sized where total < %d`,
		strings.Join(list, ", "), selection, recentRows, recentBytes), args...)
	found, err := pgx.CollectRows(rows, func(from pgx.CollectableRow) (row, error) {
		values, err := pgx.RowTo[[]*string](from)
		r := row{}
		for i, value := range values {
			switch c := columns[i]; {
			case value == nil:
			case c.is(kindBytes):
				decoded, _ := hex.DecodeString(strings.TrimPrefix(*value, `\x`))
				r[c] = string(decoded)
			default:
				r[c] = *value
			}
		}
		return r, err
	})
	return found, fault.Wrap(err, "read rows of %s", t.SQL)
}

// readRecentRows returns the newest rows, newest first. Since a backlog can hide the published ones, it adds those that were
// published last, and those whose ids the messages have.
func (t *table) readRecentRows(ctx context.Context, conn *pgx.Conn, messages []*message) (recent []row, err error) {
	clauses := []string{"order by " + t.insertOrder() + " desc nulls last"}
	ids := []string{}
	for _, c := range publishedAtNames.best(t.Columns, kindTime, kindInteger, kindBoolean) {
		clauses = append(clauses, "order by "+c.SQL+" desc nulls last, "+t.insertOrder()+" desc")
	}
	for _, c := range t.idCandidates() {
		clauses = append(clauses, "and "+c.SQL+"::text = any ($1)")
		for _, m := range messages {
			ids = append(ids, filter(m.listIDs(c, true), header.IsLegalName)...) // every encoding has these characters
		}
	}
	seen := map[string]bool{}
	for _, clause := range clauses {
		rows, err := t.readRows(ctx, conn, t.Columns, "select * from "+t.from()+" where $1::text[] is not null "+clause, ids)
		if err != nil {
			return nil, err
		}
		for _, r := range rows {
			if key := r.join(prefer(t.Columns, (*column).mayBeID)); !seen[key] {
				recent = append(recent, r)
				seen[key] = true
			}
		}
	}
	return recent, nil
}

func (r row) join(columns []*column) (joined string) {
	for _, c := range columns {
		joined += r[c] + "\x00"
	}
	return joined
}

// insertOrder returns the column that shows best in which order the rows were inserted.
func (t *table) insertOrder() string {
	return append(columnNames(slices.Concat(filter(t.Columns, (*column).isSequence), findCreationTime(t.Columns))), "ctid")[0]
}

func (t *table) idCandidates() []*column { return filter(t.Columns, (*column).mayBeID) }

func (c *column) mayBeID() bool {
	return c.is(kindInteger, kindUUID, kindText) && (c.Unique || c.Serial || idNames.has(c.Name))
}

// hasRow reports whether any row meets the condition. It is for advice, so a statement that fails finds none.
func (s *survey) hasRow(ctx context.Context, condition string) bool {
	found, _ := postgres.Value[bool](ctx, s.conn, `select exists (select from `+s.table.from()+` where `+condition+`)`)
	return found
}

// listValues returns the different values of a column, sorted.
func listValues(rows []row, c *column) (values []string) {
	for _, r := range rows {
		values = append(values, r[c])
	}
	return distinct(values)
}

func distinct(values []string) []string { return slices.Compact(slices.Sorted(slices.Values(values))) }
