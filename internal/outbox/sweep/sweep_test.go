package sweep

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// box is a table that is used as it is, with a connection like the sweep's.
type box struct {
	*testing.T
	conn  *pgx.Conn
	table outbox.Table
}

func connect(t *testing.T) *pgx.Conn {
	t.Helper()
	config, err := pgx.ParseConfig(testenv.Database(t, testenv.Postgres(t)))
	if err != nil {
		t.Fatal(err)
	}
	maps.Copy(config.RuntimeParams, outbox.LookupSettings())
	config.RuntimeParams["TimeZone"] = "UTC"
	config.RuntimeParams["plan_cache_mode"] = "force_custom_plan"
	conn, err := pgx.ConnectConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// createBox replaces the database's tables. The marker is the column m.
func createBox(t *testing.T, conn *pgx.Conn, m marker, due dueTime, partitioned bool) box {
	t.Helper()
	b := box{T: t, conn: conn, table: outbox.Table{Schema: "public", Name: "box", Slot: "slot", Mode: outbox.Delete,
		Columns: event.Columns{AsIs: true, FollowsRows: true, Names: map[string]string{"id": "id", "payload": "payload"}, Statuses: m.statuses}}}
	if m.role != "" {
		b.table.Mode = outbox.Mark
		b.table.Columns.Names[m.role] = "m"
	}
	if due != noDueTime {
		b.table.Columns.DueAt = "due"
	}
	create := fmt.Sprintf(`create table box (id bigserial primary key, payload text default repeat('x', 100), m %s, due %s)`, m.column, due.column)
	if partitioned {
		create += ` partition by hash (id); create table box_0 partition of box for values with (modulus 2, remainder 0);
			create table box_1 partition of box for values with (modulus 2, remainder 1)`
	}
	b.exec(`drop schema public cascade; create schema public; create type phase as enum ('new', 'again', 'sent');
		create table outbox_relay_leftovers (slot text, id text, waiting boolean, primary key (slot, id)); ` + create)
	var err error
	b.table, err = b.table.Resolve(t.Context(), conn)
	b.must(err)
	return b
}

func (b box) must(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (b box) exec(sql string) {
	b.Helper()
	_, err := b.conn.Exec(b.Context(), sql)
	b.must(err)
}

func (b box) insert(n int, marker, due string) {
	b.Helper()
	b.exec(fmt.Sprintf(`insert into box (m, due) select %s, %s from generate_series(1, %d)`, marker, due, n))
}

func (b box) prepare(isIndexed bool) Query {
	b.Helper()
	q, err := Inspect(b.Context(), b.conn, b.table)
	b.must(err)
	if q.Indexed != isIndexed {
		b.Fatalf("Indexed is %t; the index would be %s", q.Indexed, q.CreateIndex())
	}
	return q
}

func (b box) requireFound(q Query, limit int, want string) {
	b.Helper()
	ids, _, err := q.Find(postgres.SendAlone(b.Context(), b.conn), limit)
	b.must(err)
	if strings.Join(ids, " ") != want {
		b.Errorf("the sweep finds %v, want %s", ids, want)
	}
}

// countBlocks returns how many blocks of the table and its indexes a sweep visits.
func (b box) countBlocks(q Query) int {
	b.Helper()
	count := func() int {
		n, err := postgres.Value[int](b.Context(), b.conn, `select sum(pg_stat_get_xact_blocks_fetched(oid))::int from pg_class where relname like 'box%'`)
		b.must(err)
		return n
	}
	b.exec(`begin`)
	defer b.exec(`rollback`)
	before := count()
	_, _, err := q.Find(postgres.SendAlone(b.Context(), b.conn), 100)
	b.must(err)
	return count() - before
}

type marker struct {
	role, column, pending, published string
	statuses                         event.Statuses
}

var words = event.Statuses{Pending: []string{"new", "again"}, Published: []string{"sent"}}

var markers = map[string]marker{
	"text":        {"status", "varchar(10)", "'new'", "'sent'", words},
	"enum":        {"status", "phase not null", "'again'", "'sent'", words},
	"boolean":     {"status", "boolean not null", "false", "true", event.Statuses{Pending: []string{"false"}, Published: []string{"true"}}},
	"timestamptz": {role: "published_at", column: "timestamptz", pending: "null", published: "now()"},
	"placeholder": {role: "published_at", column: "timestamp not null default '0001-01-01'", pending: "'0001-01-01'", published: "now()"},
	"epoch":       {role: "published_at", column: "bigint not null default 0", pending: "0", published: "1700000000"},
	"none":        {column: "int", pending: "null"},
}

type dueTime struct{ column, past, future string }

var noDueTime = dueTime{"int", "null", ""}

var dueTimes = map[string]dueTime{
	"always":       noDueTime,
	"timestamptz":  {"timestamptz", "now() - interval '1 min'", "now() + interval '1 day'"},
	"timestamp":    {"timestamp not null", "now() - interval '1 min'", "now() + interval '1 day'"},
	"seconds":      {"int", "extract(epoch from now()) - 60", "extract(epoch from now()) + 86400"},
	"milliseconds": {"bigint not null", "extract(epoch from now()) * 1000 - 60000", "extract(epoch from now()) * 1000 + 86400000"},
}

// With the index that CreateIndex proposes, a sweep reads neither published nor scheduled rows.
func TestProposedIndexServesTheSweep(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	conn := connect(t)
	for markerName, m := range markers {
		for dueName, due := range dueTimes {
			if m.role == "" && due == noDueTime {
				continue // every row is pending and due
			}
			t.Run(markerName+" "+dueName, func(t *testing.T) {
				b := createBox(t, conn, m, due, markerName == "enum")
				b.exec(b.prepare(false).CreateIndex())
				b.prepare(true)
				b.insert(2, m.pending, due.past)
				if m.published != "" {
					b.insert(5000, m.published, due.past)
				}
				if due.future != "" {
					b.insert(5000, m.pending, due.future)
				}
				for _, statistics := range []string{"select", "analyze box"} {
					b.exec(statistics)
					q := b.prepare(true)
					b.requireFound(q, 10, "1 2")
					if blocks := b.countBlocks(q); blocks > 60 { // 5,000 rows take 100
						t.Errorf("after %s, a sweep visits %d blocks", statistics, blocks)
					}
				}
			})
		}
	}
}

// A poller's index has only the marker that the application writes, and not the due time. The proposed one must win against it.
func TestIndexOfAPoller(t *testing.T) {
	t.Parallel()
	conn := connect(t)
	m := markers["timestamptz"]
	due := dueTimes["timestamptz"]
	b := createBox(t, conn, m, noDueTime, false)
	b.exec(`create index on box (id) where m is null; insert into box (m) values (null), ('epoch'), (now())`)
	q := b.prepare(true)
	b.requireFound(q, 10, "1")
	b.exec(q.CreateIndex())
	b.requireFound(b.prepare(true), 10, "1 2")

	for _, m := range []marker{m, markers["enum"], markers["boolean"]} {
		b = createBox(t, conn, m, due, false)
		b.exec(`create index on box (id) where ` + strings.TrimPrefix(b.prepare(false).complete[0], "e."))
		b.exec(b.prepare(false).CreateIndex())
		for _, change := range []string{"select", "insert into box (m, due) select " + m.published + ", now() from generate_series(1, 5000)", "analyze box"} {
			b.exec(change)
			b.prepare(true)
		}
		b.insert(5000, m.pending, due.future) // the statistics still say that no row is pending
		if blocks := b.countBlocks(b.prepare(true)); blocks > 10 {
			t.Errorf("with the marker %s, a sweep visits %d blocks", m.column, blocks)
		}
	}
}

// Postgres can apply a condition to any column of an index, but only its first columns limit the part that it reads.
func TestIndexThatIsReadWhole(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	conn := connect(t)
	for _, c := range []struct {
		marker, due, index string
		serves             bool
	}{
		{"text", "always", "(payload, m)", false},
		{"text", "always", "(lower(payload), m)", false},
		{"text", "always", "using brin (m)", false},
		{"text", "always", "(m, payload)", true},
		{"enum", "always", "(id, m)", false},
		{"timestamptz", "always", "(id, m)", false},
		{"boolean", "timestamptz", "(due, m)", false},
		{"boolean", "timestamptz", "(m, id, due)", false},
		{"boolean", "timestamptz", "(m, due)", true},
		{"boolean", "timestamptz", "(due, m) where not m", true},
		{"boolean", "timestamptz", "(id, due) where not m", false},
		{"none", "timestamptz", "(id, due)", false},
	} {
		t.Run(c.marker+" "+c.index, func(t *testing.T) {
			m := markers[c.marker]
			due := dueTimes[c.due]
			b := createBox(t, conn, m, due, c.marker == "enum")
			b.exec(`create index on box ` + c.index)
			q := b.prepare(c.serves)
			if !c.serves {
				b.exec(q.CreateIndex())
				b.prepare(true)
			}
			if m.published != "" {
				b.insert(10_000, m.published, due.past)
			}
			if due.future != "" {
				b.insert(10_000, m.pending, due.future)
			}
			if blocks := b.countBlocks(b.prepare(true)); blocks > 20 {
				t.Errorf("a sweep visits %d blocks", blocks)
			}
		})
	}
}

// Of many rows that fall due at once, a sweep reads only those that it returns.
func TestRowsThatFallDueAtOnce(t *testing.T) {
	t.Parallel()
	m := markers["timestamptz"]
	due := dueTimes["timestamptz"]
	b := createBox(t, connect(t), m, due, false)
	b.exec(b.prepare(false).CreateIndex())
	b.insert(20_000, m.pending, due.past)
	q := b.prepare(true)
	b.requireFound(q, 3, "1 2 3")
	if blocks := b.countBlocks(q); blocks > 20 {
		t.Errorf("a sweep visits %d blocks", blocks)
	}
}

func TestOrderAndLeftovers(t *testing.T) {
	t.Parallel()
	b := createBox(t, connect(t), markers["text"], dueTimes["timestamptz"], false)
	b.exec(`insert into box (m, due) values ('new', 'yesterday'), ('again', '2020-01-01'), (null, null), ('new', 'infinity'), ('claimed', null), ('new', 'yesterday'),
		('new', null); insert into outbox_relay_leftovers values ('slot', '7', true), ('other', '1', true), ('slot', '2', false)`)
	q := b.prepare(false)
	b.requireFound(q, 10, "3 2 1 6")
	b.requireFound(q, 2, "3 2")
}
