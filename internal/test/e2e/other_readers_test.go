package e2e

import (
	"context"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/ops/readers"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

const (
	otherReadersPage = "docs/other-readers.md"
	boxTable         = `create table box (id int primary key, event_type text not null default 'placed', payload jsonb not null default '{}')`
)

var boxAsIs = []string{"TABLE=box", "TABLE_LAYOUT=as-is", "COLUMN_PAYLOAD=payload", "SUBJECT=events.box", "AFTER_PUBLISH=keep", "BACKFILL=false"}

// setupBare returns a database without tables, publications or slots. Its relay has all privileges.
func setupBare(t testing.TB, cluster *pgserver.Cluster, variables ...string) *bundle {
	b := setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})
	b.env = b.with(variables...)
	delete(b.env, "OUTBOX_NATS_USER")
	delete(b.env, "OUTBOX_NATS_PASSWORD")
	return b
}

// createOtherSlot returns the slot's name, which is unique in the cluster.
func (b *bundle) createOtherSlot(prefix, plugin string) string {
	b.Helper()
	return b.text(`select slot_name::text from pg_create_logical_replication_slot(($1::text || '_' || md5(current_database()))::name, $2)`, prefix, plugin)
}

// runAsOwner requires the exit code of a command, and returns its output as one line.
func (b *bundle) runAsOwner(code int, command string) string {
	b.Helper()
	r := b.startCommand(strings.Fields(command)...)
	requireEnd(b, r, code)
	return strings.Join(strings.Fields(r.Logs()), " ")
}

// subscribeElsewhere returns a new database that has these tables, and subscribes to the publication warehouse.
func (b *bundle) subscribeElsewhere(tables string) *bundle {
	b.Helper()
	subscriber := b.elsewhere(b.cluster)
	subscriber.exec(tables)
	subscriber.exec(`create subscription warehouse connection ` + quote.Literal(b.url) + ` publication warehouse
		with (create_slot = false, copy_data = false, slot_name = ` + b.createOtherSlot("warehouse", "pgoutput") + `)`)
	b.Cleanup(func() {
		_, err := subscriber.sql.Exec(context.Background(), `drop subscription warehouse`)
		b.must(err)
	})
	return subscriber
}

// followSubscriberCure runs the command and the statement that the warning has for a subscriber.
func (b *bundle) followSubscriberCure(warning string) {
	b.Helper()
	requireWords(b, warning, "publication warehouse", "as the owner of its tables, with the subscriber's URL", "signing key")
	b.runAsOwner(0, "migrate")
	if statement := regexp.MustCompile("`(DELETE [^`]+)`").FindStringSubmatch(warning); statement != nil {
		b.exec(statement[1])
	}
}

func TestSubscriptionFollowsTheCure(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "as-is, after migrate")
	t.Parallel()
	const tables = `create table users (id int primary key);` + boxTable
	const insertEvent = `insert into events (aggregate_type, event_type, payload) values ('order', 'placed', '{}') returning id`
	const insertBox = `insert into box (id) values (1) returning id::text`
	for name, c := range map[string]struct {
		published, insert string
		variables         []string
		isCuredFirst      bool
	}{
		"all tables, before migrate": {published: "all tables", insert: insertEvent, isCuredFirst: true},
		"a schema, after migrate":    {published: "tables in schema public", insert: insertEvent},
		"as-is, before migrate":      {published: "all tables", insert: insertBox, variables: boxAsIs, isCuredFirst: true},
		"as-is, after migrate":       {published: "all tables", insert: insertBox, variables: boxAsIs},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupBare(t, testenv.OwnPostgres(t, map[string]string{"wal_retrieve_retry_interval": "100ms"}), c.variables...)
			b.exec(tables + `; create publication warehouse for ` + c.published)
			subscriber := b.subscribeElsewhere(tables)
			countErrors := func() int {
				return subscriber.count(`select apply_error_count + sync_error_count from pg_stat_subscription_stats`)
			}
			if c.isCuredFirst {
				subscriber.followSubscriberCure(b.runAsOwner(1, "doctor"))
			}
			warning := b.runAsOwner(0, "migrate")
			b.startCommand("run").WaitLog("msg=streaming")
			b.requireStream([]string{b.text(c.insert)})
			if !c.isCuredFirst {
				testenv.Eventually(t, "the subscription to fail", func() bool { return countErrors() > 0 })
				subscriber.followSubscriberCure(warning)
			}
			b.exec(`insert into users values (1)`)
			testenv.Eventually(t, "the first user", func() bool { return subscriber.count(`select count(*) from users`) == 1 })

			// A move needs the rows of the relay's tables, too.
			subscriber.exec(`alter subscription warehouse refresh publication`)
			b.exec(`insert into users values (2)`)
			testenv.Eventually(t, "the copy of all tables, and the second user", func() bool {
				return subscriber.count(`select count(*) from users where not exists (select from pg_subscription_rel where srsubstate not in ('r', 's'))`) == 2
			})
			if errors := countErrors(); c.isCuredFirst && errors > 0 {
				log, _ := os.ReadFile(subscriber.cluster.LogFile())
				t.Errorf("the subscription has failed %d times: %q", errors, regexp.MustCompile(`\] +ERROR: .*`).FindAll(log, 5))
			}
		})
	}
}

func TestOtherReadersAreNamed(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupBare(t, testenv.Postgres(t), boxAsIs...)
	b.exec(boxTable + `; create publication "All
		drop table box" for all tables`)
	slot := b.createOtherSlot("indexer", "test_decoding")
	words := []string{slot + " (test_decoding", "message.prefix.exclude.list=", "drop table box", "schema.exclude.list=outbox_relay", otherReadersPage}
	requireWords(t, b.runAsOwner(0, "init --yes"), words...)
	requireWords(t, b.runAsOwner(1, "doctor"), words...)
	script := b.printMigration() // with stderr, as a container with a terminal prints it
	requireWords(t, script, words...)
	b.runPsql(script)
	requireWords(t, b.runAsOwner(0, "migrate"), words...)

	r := b.startCommand("run")
	r.WaitLog("msg=streaming")
	requireWords(t, b.runAsOwner(0, "doctor"), words...)
	if said := r.Logs() + b.runAsOwner(0, "status"); strings.Contains(said, slot) {
		t.Errorf("a start or status names the other slot:\n%s", said)
	}
}

// migrate adds columns to a table that isn't used as it is. A subscriber lacks these.
func TestPublicationOfAnExtendedTableIsNamed(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const columns = `id bigint, aggregate_type text, event_type text, payload jsonb, created_at timestamptz not null default now()`
	const partitioned = `create schema parts; create table ob (` + columns + `) partition by range (created_at);
		create table parts.ob_all partition of ob default;`
	for name, create := range map[string]string{
		"the table":                    `create table ob (` + columns + `); create publication warehouse for table ob`,
		"a table with some columns":    `create table ob (` + columns + `, failed_at timestamptz); create publication warehouse for table ob`,
		"a partition":                  partitioned + `create publication warehouse for table parts.ob_all`,
		"the schema of its partitions": partitioned + `create publication warehouse for tables in schema parts`,
	} {
		t.Run(name, func(t *testing.T) {
			b := setupBare(t, testenv.Postgres(t), "TABLE=ob", "COLUMN_ID=id")
			b.exec(create + `; create table users (id int); create publication unrelated for table users`)
			requireWords(t, b.runAsOwner(0, "migrate"), "publication warehouse.")
			if said := b.runAsOwner(0, "migrate"); strings.Contains(said, "warehouse") {
				t.Errorf("migrate adds nothing, and warns:\n%s", said)
			}
		})
	}
}

func TestRelaysAreNoOtherReaders(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFresh(t)
	b.exec(boxTable + `; create schema other`)
	neighbour := *b
	neighbour.env = b.with(append([]string{"SLOT=" + b.text(`select 'billing_' || md5(current_database())`), "PUBLICATION=billing"}, boxAsIs...)...)
	neighbour.runAsOwner(0, "migrate")
	r := neighbour.streaming()
	requireSilence := func(said string) {
		t.Helper()
		if strings.Contains(said, otherReadersPage) {
			t.Errorf("it warns of other readers:\n%s", said)
		}
	}
	requireSilence(b.output("doctor")) // as a role that can't read the neighbour's checkpoint
	requireLeaves(t, r)
	requireSilence(b.output("doctor"))

	b.exec(`create publication listed for table box, events; create publication unrelated for tables in schema other`)
	for _, command := range []string{"init --yes --table events", "migrate --print", "migrate"} {
		requireSilence(b.runAsOwner(0, command))
	}
}

func TestDoctorSaysThatOtherSlotsAreUnchecked(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFresh(t)
	b.exec(`create publication warehouse for all tables; revoke select on pg_replication_slots from public`)
	var states []string
	for _, c := range b.diagnose().Checks {
		if c.Name == "other_readers" {
			states = append(states, c.State)
		}
	}
	if !slices.Equal(states, []string{"warning", "skipped"}) {
		t.Errorf("other_readers has the lines %v, want a warning of the publication, and the slots as skipped", states)
	}
}

func TestPrintSurvivesAHangingCheckOfOtherReaders(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	silent, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = silent.Close() }()
	r := testenv.StartRelay(t, map[string]string{"OUTBOX_POSTGRES_URL": "postgres://owner@" + silent.Addr().String() + "/shop"}, "migrate", "--print")
	requireEnd(t, r, 0, "outbox_relay_checkpoints", "\n-- Other readers of WAL were not checked")
}

// Nobody is there to restart a reader that such a message stops.
func TestStartAfterCrashWritesNoLogicalMessage(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	slot := b.createOtherSlot("indexer", "test_decoding")
	ids := b.insert(2)
	r := b.streaming()
	b.requireStatus("published", ids)

	// The lock keeps the relay from recording these events, so the next start must read ahead to match them.
	locker := b.connect()
	b.must(postgres.Each(t.Context(), locker, `begin`, `lock table outbox_relay_checkpoints in share mode`))
	ids = append(ids, b.insert(3)...)
	b.requireStream(ids)
	r.Kill()
	b.exec(`select pg_terminate_backend(pid, 10000) from pg_stat_activity where datname = current_database() and application_name like 'outbox-relay%'`)
	b.must(postgres.Each(t.Context(), locker, `rollback`))

	b.streaming()
	ids = append(ids, b.insert(1)...)
	b.requireStream(ids)
	if n := b.count(`select count(*) from pg_logical_slot_peek_changes($1, null, null) where data like 'message:%'`, slot); n > 0 {
		t.Errorf("the other slot has %d logical messages", n)
	}
}

func TestDebeziumSettingExcludesOnlyOurMessages(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupFresh(t)
	slot := b.createOtherSlot("indexer", "test_decoding")
	b.streaming("FOLLOW=rows")
	ids := b.insert(1)
	b.requireStatus("published", ids)
	b.exec(`update events set status = 'pending', payload = '{"swept": true}'`)
	b.exec(`select outbox_emit('order', 'placed', '{}')`)
	b.exec(`select outbox_relay_rotate_secret()`)
	b.env = b.with("FOLLOW=rows")
	b.runAsOwner(0, "wait")
	b.runAsOwner(0, "replay --yes --id "+ids[0])
	b.exec(`select pg_logical_emit_message(true, own, '') from unnest('{outbox,outbox_events}'::text[]) as own`)

	_, pattern, _ := strings.Cut(readers.DebeziumSetting, "=")
	got := b.text(`select format('%s excluded, %s kept', count(*) filter (where prefix ~ $2), array_agg(prefix order by prefix) filter (where prefix !~ $2))
		from (select distinct substring(data from 'prefix: (.*?), sz') as prefix from pg_logical_slot_peek_changes($1, null, null)) as prefixes`,
		slot, "^(?:"+pattern+")$")
	if want := "6 excluded, {outbox,outbox_events} kept"; got != want {
		t.Errorf("prefixes: %s, want %s", got, want)
	}
}

func TestInitTellsDebeziumFromAPoller(t *testing.T) {
	testenv.Full(t)
	const (
		routed = `select 'shop.' || event_type, to_json(payload::text)::text,
			json_build_object('id', to_json(event_id)::text, '__debezium.context.taskId', '"0"') from box`
		otherTable = `select 'shop.users', '{"after": 1}', json_build_object('__debezium.context.taskId', '"0"')`
		published  = `create publication dbz_publication for all tables;`
	)
	runPollerCases(t, map[string]pollerCase{
		"without the trigger": {sql: addLongID + dropMarker, sent: routed,
			want: "docs/debezium.md#the-same-messages|the header id|" + verdictNoticed, never: "':__debezium|header __debezium|a-poller-with-a-cursor"},
		"a marker that nobody writes": {sql: addLongID + `update box set sent_at = null`, sent: routed, want: "\nOUTBOX_BACKFILL=false|Debezium seems"},
		"a poller next to it":         {sql: published, sent: sentPlain + " union all " + otherTable, want: verdictSame, never: "Debezium seems"},
		"a deleting poller with the router's columns": {sent: otherTable, given: []string{"AFTER_PUBLISH=delete"},
			sql:  published + dropMarker + `alter table box add aggregatetype text default 'a', add aggregateid text default 'b'`,
			want: "if none was, set true", never: "Debezium seems"},
		"a cursor after migrate": {sql: published + dropMarker + `create publication outbox_relay for table box with (publish = 'insert')`,
			sent: sentPlain + " union all " + otherTable, want: "a-poller-with-a-cursor", never: "Debezium seems"},
		"a cursor next to it": {sql: published + dropMarker, sent: sentPlain + " union all " + otherTable,
			want: "a-poller-with-a-cursor", never: "Debezium seems"},
	})
}
