package e2e

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// guest is a bundle whose table, box, is used as it is. The relay has only the privileges that migrate grants.
type guest struct {
	*bundle
	role string
}

func setupGuest(t *testing.T, create string, variables ...string) guest {
	t.Helper()
	return setupGuestOn(t, testenv.Postgres(t), create, variables...)
}

func setupGuestOn(t testing.TB, cluster *pgserver.Cluster, create string, variables ...string) guest {
	t.Helper()
	g := guest{bundle: setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})}
	g.role = g.slot()
	g.exec(create + "; create role " + g.role + " login replication")
	address, err := url.Parse(g.url)
	g.must(err)
	address.User = url.User(g.role)
	g.env = g.with(append([]string{"POSTGRES_URL=" + address.String(), "NATS_USER=", "NATS_PASSWORD=", "TABLE=box", "TABLE_LAYOUT=as-is",
		"STREAM_DUPLICATE_WINDOW=100ms", "RETRY_ATTEMPTS=1", "RETRY_BACKOFF=1h"}, variables...)...)
	return g
}

// expect runs a command, checks its exit code and a part of its output, and returns the output.
func (g guest) expect(code int, text, command string, changes ...string) string {
	g.Helper()
	r := testenv.StartRelay(g, g.with(changes...), strings.Fields(command)...)
	if got := r.Wait(2 * time.Minute); got != code || !strings.Contains(r.Logs(), text) {
		g.Fatalf("%s: exit code %d, want %d and %q:\n%s", command, got, code, text, r.Logs())
	}
	return r.Logs()
}

func (g guest) asOwner() string { return "POSTGRES_URL=" + g.url }

func (g guest) migrate(changes ...string) {
	g.Helper()
	g.expect(0, "", "migrate --grant-relay "+g.role, append(changes, g.asOwner())...)
}

// awaitRows waits until a FROM clause has n rows.
func (g guest) awaitRows(n int, from string) {
	g.Helper()
	testenv.Eventually(g, fmt.Sprint(n, " rows in ", from), func() bool { return g.count("select count(*) from "+from) == n })
}

// describeSchema lists the objects in the application's schema, and those that depend on its columns.
func (g guest) describeSchema() string {
	g.Helper()
	text, err := postgres.Value[string](g.Context(), g.sql, `select concat(array(select (relname, relnatts, reloptions, relhastriggers,
			(select count(*) from pg_depend where refobjid = c.oid and refobjsubid > 0))::text from pg_class c where relnamespace = 'public'::regnamespace order by 1),
		array(select proname from pg_proc where pronamespace = 'public'::regnamespace))`)
	g.must(err)
	return text
}

// shape is a table with the columns n, which numbers the rows, and meta, for headers.
type shape struct {
	create    string
	variables string
	id        string // an expression
	done      string // an assignment, and a condition, for a published row; empty: there is no marker
	failed    string // a condition for a parked row
	subject   string
}

var shapes = map[string]shape{
	"enum and time": {
		create: `create type "State" as enum ('NEW', 'it''s sent', 'BAD'); create table box ("Id" uuid primary key default gen_random_uuid(), n int, meta jsonb,
			"Body" bytea default 'x', kind text default 'placed', "State" "State" default 'NEW', sent timestamp, made timestamp default clock_timestamp())`,
		variables: `COLUMN_PAYLOAD="Body";COLUMN_EVENT_TYPE=kind;COLUMN_CREATED_AT=made;COLUMN_STATUS="State";COLUMN_PUBLISHED_AT=sent;STATUS_PENDING=NEW;STATUS_PUBLISHED=it's sent;STATUS_FAILED=BAD`,
		id:        `"Id"`, done: `"State" = 'it''s sent'`, failed: `"State" = 'BAD'`, subject: "events.placed"},
	"flag and no payload": {
		create:    `create table box (key serial primary key, n int, meta text, done boolean, page int, id text, status text, at bigint default 1700000000123)`,
		variables: `PAYLOAD_COLUMNS=key,n,at;COLUMN_CREATED_AT=at;COLUMN_STATUS=done;STATUS_PENDING=false;STATUS_PUBLISHED=true`,
		id:        "key", done: "done = true", failed: "done is null", subject: "events"},
	"partitions and epoch": {
		create: `create table box (id char(40) collate "C" default gen_random_uuid(), n int, meta json, payload text, sent bigint not null default 0,
			made timestamptz default clock_timestamp(), primary key (id, made)) partition by range (made); create table box_rest partition of box default`,
		variables: `COLUMN_ID=id;COLUMN_CREATED_AT=made;COLUMN_PUBLISHED_AT=sent`,
		id:        "id", done: "sent = greatest(sent, 1700000000000)", failed: "sent = 0", subject: "events"},
	"delete": {
		create:    `create table box (id bigint generated always as identity primary key, n int, meta jsonb, payload jsonb)`,
		variables: `AFTER_PUBLISH=delete`, id: "id", failed: "true", subject: "events"},
	"keep without an index": {
		create:    `create table box ("offset" bigserial, n int, meta jsonb, payload json)`,
		variables: `COLUMN_ID=offset;AFTER_PUBLISH=keep`, id: `"offset"`, failed: "true", subject: "events"},
}

const badHeaders = `'{"Nats-Msg-Id": "x"}'`

// insertRows inserts the rows with these numbers, and returns their ids.
func (s shape) insertRows(g guest, first, last int, headers string) []string {
	g.Helper()
	rows, _ := g.sql.Query(g.Context(), `insert into box (n, meta) select n, `+headers+` from generate_series($1::int, $2) n returning `+s.id+`::text`, first, last)
	ids, err := pgx.CollectRows(rows, pgx.RowTo[string])
	g.must(err)
	return ids
}

func TestAsIsLifeCycle(t *testing.T) {
	testenv.NotShort(t)
	t.Parallel()
	for name, s := range shapes {
		t.Run(name, func(t *testing.T) {
			if name != "enum and time" {
				testenv.Full(t)
				testenv.OneVersion(t)
			}
			t.Parallel()
			s.testLifeCycle(setupGuest(t, s.create, strings.Split("COLUMN_HEADERS=meta;"+s.variables, ";")...))
		})
	}
}

func (s shape) testLifeCycle(g guest) {
	mode := g.env["OUTBOX_AFTER_PUBLISH"]
	schema := g.describeSchema()
	if s.done != "" {
		s.insertRows(g, -2, 0, "null")
		g.exec(`update box set ` + s.done)
	}
	want := s.insertRows(g, 1, 12, "null")
	g.migrate()
	byHand := s.insertRows(g, 20, 20, "null")
	g.expect(0, "parked", "park "+byHand[0])
	r := g.streaming()
	parked := s.insertRows(g, 21, 22, badHeaders)
	want = append(want, s.insertRows(g, 13, 15, "null")...)
	if m := g.requireStream(want)[0]; m.Subject != s.subject {
		g.Errorf("the subject is %s", m.Subject)
	}
	g.awaitRows(3, "outbox_relay.outbox_relay_failures")
	g.awaitRows(3, "box where n >= 20 and "+s.failed)
	g.expect(0, "3 rows are parked", "status")
	g.expect(0, "", "doctor")

	r.Terminate()
	g.exec(`update box set meta = null where n = 21`)
	if mode != "keep" { // the backfill leaves the parked rows out
		g.dropSlot()
	}
	want = append(want, s.insertRows(g, 16, 17, "null")...)
	g.streaming()
	g.requireStream(want)
	g.expect(0, "no-id: there is no such row", "retry no-id "+strings.Join(parked, " "))
	g.awaitRows(1, "outbox_relay.outbox_relay_failures where status = 'failed' and cardinality(failed_reasons) = 2 and retried_attempts = 1")
	g.exec(`update box set meta = null`)
	g.expect(0, "2 rows are pending again", "retry --all")
	want = slices.Concat(want, parked[:1], byHand, parked[1:])
	g.requireStream(want)
	switch mode {
	case "delete":
		g.awaitRows(0, "box")
	case "keep":
		g.expect(0, "is published or parked", "wait")
	default:
		g.awaitRows(0, "box where ("+s.done+") is not true")
		g.awaitRows(0, "outbox_relay.outbox_relay_failures")
		g.expect(0, "", "replay --yes --run again --id "+want[0])
		g.requireStream(append(want, want[0]+":again"))
	}
	g.expect(0, `"problems": []`, "status --json")
	if now := g.describeSchema(); now != schema {
		g.Errorf("the application's schema was %s, and is %s", schema, now)
	}
}

// A time that can't be null in the application, such as Go's time.Time, is written as a placeholder.
func TestPlaceholderTimeIsPending(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const insert = `insert into box (sent_at) select unnest('{0001-01-01, epoch, 9999-12-31, -infinity, infinity, now}'::timestamptz[])`
	g := setupGuest(t, `create table box (id serial primary key, body json default '{}', sent_at timestamptz not null default 'epoch'); `+insert,
		"COLUMN_PAYLOAD=body", "COLUMN_PUBLISHED_AT=sent_at")
	g.migrate()
	testenv.StartRelay(t, g.env).WaitLog("msg=streaming")
	g.exec(insert)
	g.awaitRows(12, `box where sent_at between 'yesterday' and 'tomorrow'`)
	if got := g.last(); got != 10 {
		t.Errorf("%d messages, want 5 from the table and 5 from the slot", got)
	}
}

func TestAsIsRetryKeepsTheOrderOfCreation(t *testing.T) {
	t.Parallel()
	g := setupGuest(t, `create table box (id text primary key, meta jsonb default `+badHeaders+`, payload text, made timestamptz, sent timestamptz);
		insert into box (id, made) values ('b', '2020-01-01'), ('c', '2020-01-02'), ('a', '2020-01-03')`,
		"COLUMN_HEADERS=meta", "COLUMN_CREATED_AT=made", "COLUMN_PUBLISHED_AT=sent")
	g.migrate()
	g.streaming()
	g.awaitRows(3, "outbox_relay.outbox_relay_failures")
	g.exec(`update box set meta = null`)
	g.expect(0, "3 rows are pending again", "retry --all")
	g.requireIDs("b c a")
}
