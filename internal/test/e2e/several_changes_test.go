package e2e

import (
	"fmt"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// ownTenants is an outbox of the application's own tables, public.ob, t_a.ob and t_b.ob, which survive renames.
type ownTenants struct {
	*bundle
	inserted int // each event has the next number as its id
}

func setupOwnTenants(t *testing.T) *ownTenants {
	t.Helper()
	testenv.OneVersion(t)
	t.Parallel()
	b := &ownTenants{bundle: setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})}
	b.env["OUTBOX_POSTGRES_URL"] = b.url
	b.env["OUTBOX_TABLE"] = "public.ob,t_*.ob*"
	b.env["OUTBOX_COLUMN_ID"] = "id"
	b.create("public", "t_a", "t_b")
	return b
}

func (b *ownTenants) create(schemas ...string) {
	b.Helper()
	for _, schema := range schemas {
		b.exec(fmt.Sprintf(`create schema if not exists %[1]s; create table %[1]s.ob (id bigint primary key, aggregate_type text, event_type text, payload jsonb)`, schema))
	}
	requireEnd(b, testenv.StartRelay(b, b.with(), "migrate"), 0)
}

// add inserts one event into each of the tables.
func (b *ownTenants) add(tables ...string) {
	b.Helper()
	for _, table := range tables {
		b.inserted++
		b.exec(`insert into `+table+` (id, aggregate_type, event_type, payload) values ($1, 'order', 'placed', '{}')`, b.inserted)
	}
}

func (b *ownTenants) awaitStored() {
	b.Helper()
	testenv.Eventually(b, "all events in the stream", func() bool { return b.last() >= uint64(b.inserted) })
}

func (b *ownTenants) awaitDone(tables ...string) {
	b.Helper()
	for _, table := range tables {
		testenv.Eventually(b, "no pending row in "+table, func() bool { return b.count(`select count(*) from `+table+` where status = 'pending'`) == 0 })
	}
}

// requireOnce waits for these tables, and checks that the stream has each event once, under whatever table's name.
func (b *ownTenants) requireOnce(tables ...string) {
	b.Helper()
	b.awaitDone(tables...)
	b.awaitStored()
	seen := map[string]string{}
	for _, m := range b.messages() {
		number := m.id[strings.LastIndex(m.id, ":")+1:]
		if seen[number] != "" {
			b.Fatalf("one event is stored as %s and as %s", seen[number], m.id)
		}
		seen[number] = m.id
	}
}

// holdLock runs a statement in a transaction that lasts until release is called.
func (b *bundle) holdLock(sql string) (release func()) {
	b.Helper()
	conn := b.connect()
	_, err := conn.Exec(b.Context(), `begin; `+sql)
	b.must(err)
	return func() { b.must(conn.Close(b.Context())) }
}

// crashAfter kills the relay when the stream has n events of the tables, and none of them is recorded.
func (b *ownTenants) crashAfter(r *testenv.Relay, n uint64, tables ...string) {
	b.Helper()
	defer b.holdLock(`select from outbox_relay_checkpoints for update`)()
	b.add(tables...)
	testenv.Eventually(b, "unrecorded events", func() bool { return b.last() == n })
	r.Kill()
	b.exec(`select pg_terminate_backend(pid, 60000) from pg_stat_activity where datname = current_database() and application_name = 'outbox-relay recorder'`)
}

func requireNotLogged(t testing.TB, r *testenv.Relay, texts ...string) {
	t.Helper()
	for _, text := range texts {
		if strings.Contains(r.Logs(), text) {
			t.Errorf("the log says %q", text)
		}
	}
}

func TestSetRenames(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "mark")
	t.Parallel()
	for _, mode := range []string{"mark", "delete"} {
		t.Run(mode, func(t *testing.T) {
			b := setupOwnTenants(t)
			r := b.streaming("AFTER_PUBLISH=" + mode)
			for _, step := range []struct{ sql, table string }{
				{`alter schema t_a rename to t_c`, "t_c.ob"},
				{`alter schema t_c rename to t_x; alter schema t_b rename to t_c; alter schema t_x rename to t_b`, "t_b.ob"},
				{`alter table t_b.ob rename to ob2`, "t_b.ob2"},
				{`alter table t_b.ob2 rename to away`, "t_b.away"},
				{`alter table t_b.away rename to ob3`, "t_b.ob3"},
			} {
				b.exec(step.sql)
				b.add(step.table, "t_c.ob", "ob")
				if step.table == "t_b.away" {
					r.WaitLog("renamed out of OUTBOX_TABLE")
					continue
				}
				b.requireOnce(step.table, "t_c.ob", "ob")
			}
			r.WaitLog("table renamed")
			requireNotLogged(t, r, "other publishers", "missed events")
		})
	}
}

// A clean stop has left an outcome waiting, whose id has the table's old name.
func TestSetRenameWhileAnOutcomeWaits(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, mode := range []string{"mark", "delete"} {
		t.Run(mode, func(t *testing.T) {
			b := setupOwnTenants(t)
			b.env["OUTBOX_AFTER_PUBLISH"] = mode
			requireLeaves(t, b.streaming())
			b.add("t_a.ob")
			release := b.holdLock(`select from t_a.ob for update`)
			r := b.streaming()
			r.WaitLog("rows locked by the application")
			requireLeaves(t, r)
			release()
			b.exec(`alter schema t_a rename to t_c`)
			b.streaming()
			b.awaitDone("t_c.ob")
			b.requireStream([]string{`"t_a"."ob":1`})
		})
	}
}

// A clean stop has left a batch unfinished, whose ids have the table's old name.
func TestSetRenameDuringABatch(t *testing.T) {
	testenv.Full(t)
	b := setupOwnTenants(t)
	requireLeaves(t, b.streaming())
	b.exec(`insert into t_a.ob (id, aggregate_type, event_type, payload, status) values (7, 'order', 'placed', '{}', 'failed');
		update t_a.ob set status = 'pending';
		insert into outbox_relay_batches (slot, kind, ids, commit_lsn, ordinal)
			select slot, 'retry', array['"t_a"."ob":7'], commit_lsn, ordinal + 1 from outbox_relay_checkpoints;
		alter schema t_a rename to t_c`)
	b.streaming()
	if b.last() == 0 {
		t.Fatal("the batch's row was skipped")
	}
	b.requireStream([]string{`"t_c"."ob":7`})
}

// The tables change between a crash and the next start.
func TestSetChangesAfterCrash(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "several become one")
	t.Parallel()
	t.Run("renamed, and its name taken", func(t *testing.T) {
		b := setupOwnTenants(t)
		b.crashAfter(b.streaming(), 3, "t_a.ob", "t_b.ob", "ob")
		b.exec(`alter schema t_a rename to t_c; drop schema t_b cascade`)
		b.create("t_a")
		b.add("t_a.ob", "t_c.ob")
		r := b.streaming()
		b.requireOnce("t_a.ob", "t_c.ob", "ob")
		b.requireStream([]string{`"t_a"."ob":1`, `"t_b"."ob":2`, "3", `"t_a"."ob":4`, `"t_c"."ob":5`})
		requireNotLogged(t, r, "other publishers")
	})
	t.Run("one table becomes several", func(t *testing.T) {
		b := setupOwnTenants(t)
		b.crashAfter(b.streaming("TABLE=public.ob"), 2, "ob", "t_a.ob", "ob")
		r := b.streaming()
		b.requireOnce("t_a.ob", "ob")
		requireNotLogged(t, r, "publisher", "out of order", "missed events")
	})
	t.Run("several become one", func(t *testing.T) {
		b := setupOwnTenants(t)
		b.crashAfter(b.streaming(), 3, "ob", "t_a.ob", "ob")
		r := b.streaming("TABLE=public.ob")
		requireNotLogged(t, r, "other publishers")
		b.requireOnce("t_a.ob", "ob")
	})
}

// The slot's events are published although their tables have gone, also of one that no relay has ever seen.
func TestSetLosesTablesWhileDown(t *testing.T) {
	testenv.Full(t)
	b := setupOwnTenants(t)
	requireLeaves(t, b.streaming())
	b.create("t_c")
	b.add("t_a.ob", "t_b.ob", "t_c.ob")
	b.exec(`drop schema t_a, t_c cascade; create schema archive; alter table t_b.ob set schema archive`)
	b.create("t_a")
	b.add("t_a.ob", "ob")
	r := b.streaming()
	b.awaitDone("ob")
	b.requireStream([]string{`"t_a"."ob":1`, `"t_b"."ob":2`, `"t_c"."ob":3`, `"t_a"."ob":4`, "5"})
	b.awaitDone("archive.ob", "t_a.ob")
	r.WaitLog("table was dropped")
}

func TestSetReportsReplacedFirstTable(t *testing.T) {
	testenv.Full(t)
	b := setupOwnTenants(t)
	requireLeaves(t, b.streaming("TABLE=public.ob"))
	b.add("ob")
	b.exec(`drop table ob cascade`)
	b.create("public")
	b.start("TABLE=public.ob").WaitLog("a table that was replaced")
}

// A locked table with a retry delays neither the backfill, the outcomes nor the retention of the others, and catches up.
func TestSetWithLockedTable(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, locked := range []string{"public.ob", "t_a.ob"} {
		t.Run(locked, func(t *testing.T) {
			b := setupOwnTenants(t)
			requireLeaves(t, b.streaming())
			b.add(locked, locked)
			b.exec(`select pg_replication_slot_advance($1, pg_current_wal_lsn())`, b.slot()) // only a backfill finds these rows
			b.exec(`update ` + locked + ` set status = 'failed', failed_at = now() where id = 2`)
			b.output("retry", "--all")
			b.add(locked, "t_b.ob")
			release := b.holdLock(`lock ` + locked)
			b.env["OUTBOX_HTTP_ADDR"] = fmt.Sprintf("127.0.0.1:%d", testenv.FreePort(t))
			r := b.streaming("RETENTION=1s")
			testenv.Eventually(t, "the other table's row removed", func() bool { return b.count(`select count(*) from t_b.ob`) == 0 })
			r.WaitLog("it is locked")
			said := b.output("status")
			if !strings.Contains(said, "can't be used: it is locked") || strings.Contains(said, "other publishers") {
				t.Errorf("status says %s", said)
			}
			testenv.Eventually(t, "the metric", func() bool { return b.metric(`outbox_relay_tables_blocked{reason="failing"}`) == 1 })
			release()
			b.requireOnce(locked)
			requireNotLogged(t, r, "other publishers")
		})
	}
}

// Tables with faults and an unrelated one stop no other, also at a start, and no restart is needed after the fix.
func TestSetWithFaultyTables(t *testing.T) {
	testenv.Full(t)
	b := setupOwnTenants(t)
	testFaultyTables(b)
}

func testFaultyTables(b *ownTenants) {
	b.exec(`create schema t_other; create table t_other.ob (title text)`)
	b.create() // migrate leaves it alone
	b.exec(`alter publication outbox_relay add table t_other.ob`)
	b.exec(`create rule hide as on update to t_a.ob do instead nothing`)
	b.add("t_a.ob")
	r := b.streaming()
	b.exec(`begin; alter table t_b.ob rename id to key; insert into t_b.ob values (2, 'order', 'placed', '{}'); commit; insert into t_other.ob values ('x')`)
	b.inserted++
	b.add("t_a.ob", "ob")
	b.awaitDone("ob")
	r.WaitLog("replace the rule")
	b.exec(`drop rule hide on t_a.ob; alter table t_b.ob rename key to id`)
	b.requireOnce("t_a.ob", "t_b.ob")
}

func TestSetStartsWithoutUsage(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupTenants(t, 2)
	want := b.insert(1)
	b.exec(`revoke usage on schema tenant_1 from relay`)
	r := b.streaming(noWindow)
	want = append(want, b.insert(1)...)
	b.requireNone("pending", "tenant_1")
	if said := b.output("status"); !strings.Contains(said, "--grant-relay") {
		t.Errorf("status says %s", said)
	}
	b.exec(`grant usage on schema tenant_1 to relay`)
	b.requireNone("pending")
	b.join("tenant_3")
	want = append(want, b.publish(1)...)
	requireSame(t, b.messages(), want)
	requireNotLogged(t, r, "missed events")
}

func TestSetReportsEventsOfTableThatLeft(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupTenants(t, 1)
	r := b.streaming()
	b.exec(`alter publication outbox_relay drop table tenant_1.events`)
	testenv.Eventually(t, "a skip", func() bool {
		b.exec(`select tenant_1.outbox_emit('order', 'placed', '{}')`)
		return b.count(`select count(*) from outbox_relay_skipped where reason = 'table'`) > 0
	})
	r.WaitLog("replaced or has left")
}

func TestEmitOfTableTakenOutOfTheVariable(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupTenants(t, 1)
	r := b.streaming()
	testenv.Eventually(t, "the slot to be registered", func() bool { return b.count(`select count(*) from tenant_1.outbox_relay_readers`) == 1 })
	requireLeaves(t, r)
	b.exec(`select tenant_1.outbox_emit('order', 'placed', '{}')`)
	b.streaming("TABLE=public.events").WaitLog("replaced or has left")
	testenv.Eventually(t, "a skip", func() bool { return b.count(`select count(*) from outbox_relay_skipped where reason = 'table'`) == 1 })
}

// Neither an empty secret nor a schema that is being dropped keeps the relay from starting.
func TestSetStartsWithoutSecretsOfItsTables(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupTenants(t, 1)
	requireLeaves(t, b.streaming())
	b.exec(`truncate outbox_relay_secret`)
	id := b.text(`select outbox_emit('order', 'placed', '{}')`)
	_, err := b.connect().Exec(t.Context(), `begin; drop schema tenant_1 cascade`)
	b.must(err)
	b.streaming()
	b.requireStream([]string{id})
}
