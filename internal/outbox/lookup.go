package outbox

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/postgres/pgtime"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
)

// Rows are found by their ids, each by itself: what that costs grows with the list,
// and neither with the table nor with what its statistics say. So no list of ids is
// ever joined to the table. A planner that believes no row to be pending, because none
// was at the last ANALYZE, would compare every row of the backlog to every id of the
// list. A lateral subquery with OFFSET 0 is not turned into a join; it is carried out
// for each id, and walks the index.
// Source: is_simple_subquery in src/backend/optimizer/prep/prepjointree.c.

// LookupSettings are the settings of a session that finds rows by their ids: no plan
// reads the whole table, whatever role, database or statistics say. JIT compiles a
// statement for longer than it runs. And no policy hides a row: Postgres refuses instead.
func LookupSettings() map[string]string {
	return map[string]string{"row_security": "off",
		"enable_seqscan": "off", "enable_bitmapscan": "off", "enable_hashjoin": "off", "enable_mergejoin": "off",
		"enable_nestloop": "on", "enable_indexscan": "on", "enable_tidscan": "on", "enable_partition_pruning": "on",
		"max_parallel_workers_per_gather": "0", "jit": "off"}
}

// List is a list of ids in a statement: one row for each id, with further columns that Add gives it. In a
// table that is partitioned by time, each row also has the bounds of created_at that its id implies.
type List struct {
	Table Table  // whose rows have the ids
	Name  string // the prefix of the list's arguments: a statement can have several lists

	Key string // the column that is compared with mapping.Table.Key

	args    pgx.NamedArgs // of the whole statement
	arrays  []string      // arguments of unnest, with their types
	columns []string      // the names of these arrays as columns, in the same order
}

// NewList adds the ids to args, which are the arguments of the statement, under names that begin with name.
func (t Table) NewList(args pgx.NamedArgs, name string, ids []string) *List {
	l := &List{Table: t, Name: name, Key: "id", args: args}
	l.Add("id", ids)
	if m := t.Mapping(); m.KeyType() != "text" {
		l.Key = "key"
		l.addArray(l.Key, "text[]::"+m.KeyType(), m.Argument(ids...))
	}
	if t.ByTime {
		s := t.spansOf(ids)
		l.addArray("since", "timestamptz", s.since)
		l.addArray("until", "timestamptz", s.until)
		args[name+"_first"], args[name+"_last"] = s.first, s.last
	}
	return l
}

// Add adds a column of text to the list, with a value for each id, in the order of the ids.
func (l *List) Add(column string, values []string) { l.addArray(column, "text", values) }

func (l *List) addArray(column, kind string, values any) {
	argument := l.Name + "_" + column
	l.args[argument] = values
	l.arrays = append(l.arrays, "@"+argument+"::"+kind+"[]")
	l.columns = append(l.columns, column)
}

// Unnested is the list as rows u, to be selected from.
func (l *List) Unnested() string {
	return "unnest(" + strings.Join(l.arrays, ", ") + ") as u(" + strings.Join(l.columns, ", ") + ")"
}

// Found is a subquery, for use in LATERAL, that selects these columns of the row e whose id is that of u;
// no row: there is none. OFFSET 0 keeps the planner from making it a join (see above).
func (l *List) Found(columns string) string {
	return l.Table.Mapping().Find(columns, "u."+l.Key, "@"+l.Name+"_"+l.Key) + l.narrowing() + " offset 0"
}

// withRows is a FROM list of the ids u that have a row, with these columns of the row as r.
func (l *List) withRows(columns string) string {
	return l.Unnested() + ", lateral (" + l.Found(columns) + ") as r"
}

// Locked is Found for a row that satisfies a condition, with a locking clause.
func (l *List) Locked(columns, condition, lock string) string {
	m := l.Table.Mapping()
	return "select " + columns + " from " + m.Name + " e where " + m.Key() + " = u." + l.Key + l.narrowing() + " and " + condition + lock
}

// Among returns the condition for the rows of some lines of the list, which are given as a FROM clause. An array is looked
// up in the index, whatever the planner believes of its size and that of the table; a join could begin with the table.
func (l *List) Among(lines string) string {
	return l.Table.Mapping().HasKeyIn("array(select "+l.Key+" from "+lines+")") + l.Within() + l.Table.sameTableGuard()
}

// narrowing continues the condition on the id of u with where its row must be.
func (l *List) narrowing() string {
	sql := l.Within() + l.Table.sameTableGuard()
	if l.Table.ByTime {
		created := "e." + l.Table.Column("created_at")
		sql += " and " + created + " >= u.since and " + created + " <= u.until"
	}
	return sql
}

// Within is a condition that bounds e to the time of the whole list. Its bounds are arguments and not
// columns of u, so the planner can leave out all other partitions.
func (l *List) Within() string {
	if !l.Table.ByTime {
		return ""
	}
	return fmt.Sprintf(" and e.%[1]s >= @%[2]s_first::timestamptz and e.%[1]s <= @%[2]s_last::timestamptz", l.Table.Column("created_at"), l.Name)
}

// lookUp reads these columns of the rows that have the ids. each gets every row that is found, and returns
// its id. Ids that are not found in the partitions that they imply are looked for in all.
func (t Table) lookUp(ctx context.Context, conn *pgx.Conn, ids []string, columns string, each func(pgx.CollectableRow) (string, error)) error {
	return t.lookUpAs(ctx, conn, ids, columns, func(from string) string { return "select r.* from " + from }, each)
}

// lookUpAs is lookUp for results that are computed from the columns. query gets a FROM list whose item r has them.
func (t Table) lookUpAs(ctx context.Context, conn *pgx.Conn, ids []string, columns string, query func(from string) string,
	each func(pgx.CollectableRow) (string, error)) error {
	args := pgx.NamedArgs{}
	l := t.NewList(args, "listed", ids)
	rows, _ := conn.Query(ctx, query(l.withRows(columns)), args)
	read, err := pgx.CollectRows(rows, each)
	if err != nil || !t.ByTime || len(read) == len(ids) {
		return err
	}
	found := make(map[string]bool, len(read))
	for _, id := range read {
		found[id] = true
	}
	missing := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return found[id] })
	return t.Anywhere().lookUpAs(ctx, conn, missing, columns, query, each)
}

// Anywhere returns the table for look-ups in all partitions, whatever the ids imply.
func (t Table) Anywhere() Table {
	t.ByTime = false
	return t
}

// CreatedBetween returns the table for look-ups of rows that were probably created from first to last; zero: that isn't known.
// With ByTime, these times choose the partitions for ids that imply none.
func (t Table) CreatedBetween(first, last time.Time) Table {
	t.expected = pgtime.Span{}
	t.expected.Add(first)
	t.expected.Add(last)
	return t
}

// Near returns how many of the ids, from the front, one statement should look up. Each id is looked for in
// every partition that the time of all of them touches, so ids far apart in time cost less in statements of
// their own.
func (t Table) Near(ids []string) int {
	if !t.ByTime || len(ids) == 0 {
		return len(ids)
	}
	first, known := madeAt(ids[0])
	last := first
	for n, id := range ids[1:] {
		at, ok := madeAt(id)
		if at.Before(first) {
			first = at
		}
		if at.After(last) {
			last = at
		}
		if ok != known || last.Sub(first) > nearby {
			return n + 1
		}
	}
	return len(ids)
}

// Reach returns how many of the ids, from the front, one statement should write: those of so many tables, and of each
// table those that are near each other.
func (t Table) Reach(ids []string) int {
	reach, tables := len(ids), t.set()
	parts := tables.split(ids)
	if len(parts) > mostTables {
		reach = slices.Index(ids, parts[mostTables].Known(parts[mostTables].IDs[0]))
	}
	for _, part := range parts[:min(len(parts), mostTables)] {
		if near := part.Table.Near(part.IDs); near < len(part.IDs) {
			reach = min(reach, slices.Index(ids, tables.storedID(part, part.IDs[near])))
		}
	}
	return reach
}

// mostTables is how many tables one transaction of the recorder writes to. Each takes half a millisecond, and the rows of all
// are locked until the end.
const mostTables = 1000

// nearby is the longest time between the first and the last id of one statement.
const nearby = 48 * time.Hour

// A row's created_at is when its transaction began, and its id is made after that: at
// most so long after it, and, where another clock makes one of both, so long before it.
// A row that is in none of these partitions is looked for in all.
const (
	longestTransaction = 24 * time.Hour
	farthestClock      = time.Hour
)

// spans are the times between which rows were made, as their ids imply; infinite where an id implies none.
// first and last are the bounds of all.
type spans struct {
	since, until []pgtype.Timestamptz
	first, last  pgtype.Timestamptz
}

// spansOf returns the bounds of created_at for each id. One id without a time makes the bounds of all
// infinite.
func (t Table) spansOf(ids []string) spans {
	s := spans{since: make([]pgtype.Timestamptz, len(ids)), until: make([]pgtype.Timestamptz, len(ids))}
	var all pgtime.Span
	for i, id := range ids {
		since, until := t.creationBounds(id)
		all.Add(since)
		all.Add(until)
		s.since[i], s.until[i] = toBounds(since, until)
	}
	s.first, s.last = toBounds(all.Bounds())
	return s
}

// creationBounds returns the times between which the row of an id is expected, both included. They are zero if they aren't known.
func (t Table) creationBounds(id string) (since, until time.Time) {
	if at, ok := madeAt(id); ok {
		return at.Add(-longestTransaction), at.Add(farthestClock)
	}
	return t.expected.Bounds()
}

// toBounds returns two times as arguments. They are infinite if since is zero.
func toBounds(since, until time.Time) (lower, upper pgtype.Timestamptz) {
	if since.IsZero() {
		return distantPast, distantFuture
	}
	return finite(since), finite(until)
}

// Bounds for an id that implies no time.
var (
	distantPast   = pgtype.Timestamptz{Valid: true, InfinityModifier: pgtype.NegativeInfinity}
	distantFuture = pgtype.Timestamptz{Valid: true, InfinityModifier: pgtype.Infinity}
)

func finite(at time.Time) pgtype.Timestamptz { return pgtype.Timestamptz{Valid: true, Time: at.UTC()} }

// madeAt returns when an id was made, for one that is a ULID, ends with one, or is a UUID of version 7.
func madeAt(id string) (at time.Time, ok bool) {
	if _, at, ok = ulid(id); !ok {
		at, ok = uuidv7(id)
	}
	return at, ok && at.Year() >= 2000 && at.Year() < 2200 // otherwise it only looks like one
}

// uuidv7 reads the milliseconds at the beginning of a UUID as Postgres prints it.
// Source: RFC 9562, section 5.7.
func uuidv7(id string) (at time.Time, ok bool) {
	const length, version = 36, 14
	if len(id) != length || id[8] != '-' || id[version] != '7' {
		return at, false
	}
	ms, err := strconv.ParseInt(id[:8]+id[9:13], 16, 64)
	return time.UnixMilli(ms), err == nil
}
