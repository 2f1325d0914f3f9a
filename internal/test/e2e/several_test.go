package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
)

// tenants is an outbox of several tables: public.events, and one in the schema of each tenant, whose names need quotes.
type tenants struct {
	*bundle
	schemas []string // "" is public
}

func setupTenants(t *testing.T, n int) *tenants {
	t.Helper()
	b := &tenants{bundle: setup(t), schemas: []string{""}}
	b.granted["OUTBOX_RETRY_ATTEMPTS"], b.granted["OUTBOX_AFTER_PUBLISH=delete"] = true, true
	b.grant()
	b.env["OUTBOX_TABLE"], b.env["OUTBOX_POSTGRES_URL"] = "public.events,tenant_*.events", testenv.AsRelay(b, b.url)
	for i := range n {
		b.join(fmt.Sprintf("tenant_%d", i+1))
	}
	return b
}

// join migrates the outbox of another tenant, and lets the relay's role work with it.
func (b *tenants) join(schema string) {
	b.Helper()
	b.exec(`create schema ` + schema)
	b.migrate("TABLE="+schema+".events", "RETRY_ATTEMPTS=1", "AFTER_PUBLISH=delete")
	b.schemas = append(b.schemas, schema)
}

// migrate runs the command as the owner of the database, and grants the relay's role its rights.
func (b *tenants) migrate(settings ...string) {
	b.Helper()
	requireEnd(b, testenv.StartRelay(b, b.with(append(settings, "POSTGRES_URL="+b.url)...), "migrate", "--grant-relay", testenv.RelayName), 0)
}

// name is the id by which the relay knows a row.
func name(schema, id string) string {
	if schema == "" {
		return id
	}
	return fmt.Sprintf(`"%s"."events":%s`, schema, id)
}

// insert inserts n events, in one transaction, into each table by turns, and returns their names.
func (b *tenants) insert(n int) (names []string) {
	b.Helper()
	tx, err := b.sql.Begin(b.Context())
	b.must(err)
	for range n {
		for _, schema := range b.schemas {
			var id string
			b.must(tx.QueryRow(b.Context(), fmt.Sprintf(`insert into %s.events (aggregate_type, event_type, payload) values ('order', 'created', '{}') returning id`,
				orPublic(schema))).Scan(&id))
			names = append(names, name(schema, id))
		}
	}
	b.must(tx.Commit(b.Context()))
	return names
}

func orPublic(schema string) string {
	if schema == "" {
		return "public"
	}
	return schema
}

// requireNone waits until no row is in that status in any table, except in those of some schemas.
func (b *tenants) requireNone(status string, except ...string) {
	b.Helper()
	testenv.Eventually(b, "no row to be "+status, func() bool {
		n := 0
		for _, schema := range b.schemas {
			if !slices.Contains(except, schema) {
				n += b.count(fmt.Sprintf(`select count(*) from %s.events where status = $1 and aggregate_type <> 'history'`, orPublic(schema)), status)
			}
		}
		return n == 0
	})
}

// publish inserts events as insert does, and waits until all have their outcomes.
func (b *tenants) publish(n int) (names []string) {
	b.Helper()
	names = b.insert(n)
	b.requireNone("pending")
	return names
}

// Events of all tables come in the order of their commits, from one slot, also when the relay was killed.
func TestSeveralTables(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "mark")
	t.Parallel()
	for _, mode := range []string{"mark", "delete"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setupTenants(t, 20)
			settings := []string{noWindow, "AFTER_PUBLISH=" + mode, "SUBJECT=events.{schema}.{table}.{event_type}", "SOURCE=/{schema}/{table}"}
			r := b.streaming(settings...)
			want := b.insert(3)
			for range 5 {
				want = append(want, b.insert(20)...)
				r.Kill()
				r = b.start(settings...)
			}
			want = append(want, b.insert(1)...)
			for i, m := range b.requireStream(want) {
				schema := orPublic(b.schemas[i%len(b.schemas)])
				if source := m.Header.Get("ce-source"); m.Subject != "events."+schema+".events.created" || source != "/"+schema+"/events" {
					t.Fatalf("message %d of schema %s is on %s, of source %s", i+1, schema, m.Subject, source)
				}
			}
			b.requireNone("pending")
			requireLeaves(b.bundle, r)
		})
	}
}

// Two tables can have the same ids.
func TestSameIDInTwoTables(t *testing.T) {
	t.Parallel()
	b := setupTenants(t, 1)
	r := b.streaming(noWindow)
	for _, table := range []string{"public", "tenant_1"} {
		b.exec(`alter table ` + table + `.events disable trigger on_events_create`)
	}
	insert := func(table, id, headers string) {
		b.exec(`insert into `+table+`.events (id, aggregate_type, event_type, payload, status, created_at, headers)
			values ($1, 'order', 'created', '{}', 'pending', now(), $2)`, id, headers)
	}
	insert("tenant_1", "1", `{"ce-id": "no"}`)
	insert("public", "1", `{}`)
	insert("public", `"tenant_1"."events":1`, `{}`)
	testenv.Eventually(t, "the row of the tenant parked", func() bool {
		return b.count(`select count(*) from tenant_1.events where id = '1' and status = 'failed'`) == 1
	})
	b.requireStream([]string{"1", `"public"."events":"tenant_1"."events":1`})
	b.requireNone("pending")
	b.exec(`update tenant_1.events set headers = null`)
	if said := b.output("retry", `"tenant_1"."events":1`); !strings.Contains(said, "1 row") {
		t.Errorf("retry says %s", said)
	}
	b.requireStream([]string{"1", `"public"."events":"tenant_1"."events":1`, `"tenant_1"."events":1`})
	b.requireNone("failed")
	requireLeaves(b.bundle, r)
}

// A relay of one table becomes one of several while events come, and another table joins while it streams. Nothing is lost, and
// nothing repeated.
func TestTableJoins(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupTenants(t, 0)
	r := b.streaming(noWindow, "TABLE=public.events")
	want := b.insert(10)
	b.join("tenant_1")
	before := b.insert(5)
	b.requireStatus("published", slices.DeleteFunc(slices.Clone(before), func(id string) bool { return strings.Contains(id, "tenant_1") }))
	r.Kill()
	r = b.streaming(noWindow)
	b.requireNone("pending")
	b.join("tenant_2")
	after := b.publish(5)
	requireSame(t, b.messages(), slices.Concat(want, before, after))
	requireLeaves(b.bundle, r)
}

// requireSame checks that the stream has these events, each once, in any order.
func requireSame(t *testing.T, messages []message, want []string) {
	t.Helper()
	var got []string
	for _, m := range messages {
		got = append(got, m.id)
	}
	slices.Sort(got)
	slices.Sort(want)
	if diff := firstDifference(got, want); diff != "" {
		t.Fatal(diff)
	}
}

// A table whose rows can't be written holds up no other: its outcomes wait.
func TestOneTableRefuses(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupTenants(t, 2)
	b.exec(`create function tenant_1.refuse() returns trigger language plpgsql as $$ begin raise 'closed'; end $$`)
	b.exec(`create trigger refuse before update on tenant_1.events for each row execute function tenant_1.refuse()`)
	r := b.streaming(noWindow)
	want := b.insert(30)
	b.requireStream(want)
	b.requireNone("pending", "tenant_1")
	r.WaitLog("closed")
	b.requireLeftoversOf("tenant_1")
	b.exec(`drop trigger refuse on tenant_1.events`)
	b.exec(`update outbox_relay_leftovers set refused_at = null`)
	b.requireNone("pending")
	requireLeaves(b.bundle, r)
}

// requireLeftoversOf checks that no outcome waits but those of one tenant.
func (b *tenants) requireLeftoversOf(schema string) {
	b.Helper()
	if n := b.count(`select count(*) from outbox_relay_leftovers where not starts_with(id, $1)`, name(schema, "")); n != 0 {
		b.Errorf("the outcomes of %d events of other tables wait, too", n)
	}
}

// The commands know all tables.
func TestCommandsOfSeveralTables(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupTenants(t, 2)
	r := b.streaming(noWindow)
	want := b.publish(2)
	if said := b.output("doctor", "--json"); !strings.Contains(said, "2 more are published") {
		t.Errorf("doctor says %s", said)
	}
	if said := b.output("replay", "--table", "tenant_2.events", "--all", "--yes", "--run", "x"); !strings.Contains(said, "2 rows") {
		t.Errorf("replay says %s", said)
	}
	b.requireStream(append(want, want[2]+":x", want[5]+":x"))
	b.exec(`create schema tenant_3`)
	b.exec(`create table tenant_3.events (like events)`)
	r.Kill()
	r = b.streaming(noWindow)
	r.WaitLog("isn't published")
	requireLeaves(b.bundle, r)
}

// docs/several-tables.md: the relay has OUTBOX_SUBJECT=events.{schema}.…, and to add a tenant, one runs migrate with its table in the
// list. Everything else of the environment is the relay's.
func TestTenantJoinsByTheRelaysEnvironment(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupTenants(t, 0)
	subject := "SUBJECT=events.{schema}.{aggregate_type}.{event_type}"
	r := b.streaming(noWindow, subject)
	b.exec(`create schema tenant_7`)
	b.migrate("TABLE=public.events,tenant_7.events,tenant_*.events", subject)
	b.schemas = append(b.schemas, "tenant_7")
	b.requireStream(b.insert(1))
	requireLeaves(b.bundle, r)
}

// A table joins before the relay's role may use it: the others continue, and its own events come once the role may.
func TestTenantJoinsWithoutGrants(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupTenants(t, 0)
	r := b.streaming(noWindow)
	b.exec(`create schema tenant_8`)
	requireEnd(b, testenv.StartRelay(b, b.with("TABLE=tenant_8.events", "POSTGRES_URL="+b.url), "migrate"), 0)
	r.WaitLog("permission denied for schema tenant_8")
	want := b.insert(5)
	b.requireStream(want)
	b.requireNone("pending")
	now := b.text(`select pg_current_wal_insert_lsn()::text`)
	want = append(want, b.insert(1)...)
	testenv.Eventually(t, "the slot to move", func() bool { return b.confirmedPast(now) })
	want = append(want, name("tenant_8", b.text(`select tenant_8.outbox_emit('order', 'placed', '{}')`)))
	b.schemas = append(b.schemas, "tenant_8")
	want = append(want, b.insert(1)...)
	b.migrate("TABLE=tenant_8.events")
	b.requireNone("pending")
	testenv.Eventually(t, "all events", func() bool { return b.last() >= uint64(len(want)) })
	requireSame(t, b.messages(), want)
	requireLeaves(b.bundle, r)
}

// The first events of a table that joins are published, also those without a row, which no table has.
func TestTenantJoinsAndEmits(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupTenants(t, 0)
	r := b.streaming(noWindow)
	var want []string
	for i := range 5 {
		schema := fmt.Sprintf("tenant_%d", i+1)
		b.join(schema)
		b.must(pgx.BeginFunc(t.Context(), b.sql, func(pgx.Tx) error { // the session ends in the middle of it
			want = append(want, insert(b.bundle, b.sql, 3)...)
			want = append(want, name(schema, b.text(`select `+schema+`.outbox_emit('order', 'placed', '{}')`)))
			want = append(want, insert(b.bundle, b.sql, 1)...)
			return nil
		}))
		for range 3 {
			want = append(want, name(schema, b.text(`select `+schema+`.outbox_emit('order', 'placed', '{}')`)))
			want = append(want, b.insert(1)...)
		}
	}
	b.requireNone("pending")
	testenv.Eventually(t, "all events", func() bool { return b.last() >= uint64(len(want)) })
	requireSame(t, b.messages(), want)
	requireLeaves(b.bundle, r)
}

// A table that joins while a session starts is one of its tables.
func TestTenantJoinsDuringStart(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupTenants(t, 0)
	tx, err := b.sql.Begin(t.Context())
	b.must(err)
	_, err = tx.Exec(t.Context(), `select pg_current_xact_id()`) // the creation of the slot waits for its end
	b.must(err)
	r := b.start(noWindow)
	r.WaitLog("creating the slot")
	joining := b.connect()
	_, err = joining.Exec(t.Context(), `create schema tenant_1`)
	b.must(err)
	b.migrate("TABLE=tenant_1.events")
	b.must(tx.Rollback(t.Context()))
	r.WaitLog("msg=streaming")
	b.schemas = append(b.schemas, "tenant_1")
	want := b.publish(2)
	requireSame(t, b.messages(), want)
	requireLeaves(b.bundle, r)
}

// The tables of other tenants are published when one of them leaves.
func TestTenantLeaves(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupTenants(t, 3)
	r := b.streaming(noWindow)
	want := b.publish(2)
	b.exec(`drop schema tenant_1 cascade`)
	b.schemas = []string{"", "tenant_2", "tenant_3"}
	want = append(want, b.publish(2)...)
	r.WaitLog(`tenant_1`)
	b.exec(`alter publication outbox_relay drop table tenant_2.events`)
	b.schemas = []string{"", "tenant_3"}
	want = append(want, b.publish(2)...)
	r.WaitLog(`tenant_2`)
	requireSame(t, b.messages(), want)
	requireLeaves(b.bundle, r)
}

// The outcomes of other tenants are recorded while the relay may not write to one table.
func TestTenantTakesRightsAway(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupTenants(t, 2)
	r := b.streaming(noWindow)
	want := b.publish(2)
	b.exec(`revoke update (status) on tenant_1.events from relay`)
	want = append(want, b.insert(2)...)
	b.requireStream(want)
	b.requireNone("pending", "tenant_1")
	r.WaitLog("permission denied for table events")
	b.requireLeftoversOf("tenant_1")
	b.exec(`grant update (status) on tenant_1.events to relay`)
	b.exec(`update outbox_relay_leftovers set refused_at = null`)
	b.requireNone("pending")
	requireLeaves(b.bundle, r)
}

// One tenant's table that the relay may not read or write, or whose rows are hidden from it, stops no other: not at a start either,
// nor while another table joins. Once the relay may, nothing is missing, and nothing is published twice.
func TestTenantWithoutRightsOverStarts(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupTenants(t, 3)
	r := b.streaming(noWindow)
	want := b.publish(2)
	b.exec(`revoke select, update on tenant_1.events from relay; alter table tenant_2.events enable row level security`)
	want = append(want, b.insert(2)...)
	b.requireStream(want)
	requireLeaves(b.bundle, r)
	r = b.streaming(noWindow)
	want = append(want, b.insert(2)...)
	b.join("tenant_4")
	want = append(want, b.insert(2)...)
	r.Kill()
	r = b.streaming(noWindow)
	want = append(want, b.insert(2)...)
	b.requireNone("pending", "tenant_1", "tenant_2")
	b.exec(`grant select, update on tenant_1.events to relay; alter table tenant_2.events disable row level security`)
	requireLeaves(b.bundle, r)
	b.exec(`update outbox_relay_leftovers set refused_at = null`)
	r = b.streaming(noWindow)
	b.requireNone("pending")
	requireSame(t, b.messages(), want)
	requireLeaves(b.bundle, r)
}

// Ids without a table's name are those of the first table for ever, so another one can't take its place.
func TestFirstTableStaysFirst(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	b.env["OUTBOX_POSTGRES_URL"], b.env["OUTBOX_TABLE"] = b.url, "public.events,public.audit"
	requireEnd(t, b.start("TABLE=public.events,public.audit"), 1, "audit", "migrate")
	requireEnd(t, testenv.StartRelay(t, b.with(), "migrate"), 0)
	r := b.streaming()
	b.requireStatus("published", b.insert(2))
	requireLeaves(t, r)
	requireEnd(t, b.start("TABLE=public.audit,public.events"), 1, `first table`, `put "public"."events" first`)
	r = b.streaming()
	b.requireStatus("published", b.insert(2))
	requireLeaves(t, r)
}
