package e2e

import (
	"cmp"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

func setupUnmigrated(t *testing.T) *bundle {
	t.Helper()
	return setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
}

// startCommand starts a command as the database's owner.
func (b *bundle) startCommand(args ...string) *testenv.Relay {
	b.Helper()
	return testenv.StartRelay(b, b.env, args...)
}

// runClient runs one of Postgres's programs on the test's database, and returns its output.
func (b *bundle) runClient(program, input string, args ...string) string {
	b.Helper()
	cmd := exec.CommandContext(b.Context(), testenv.PostgresProgram(b, b.cluster, program), append(args, "--dbname", b.url)...)
	var stderr strings.Builder
	cmd.Stdin = strings.NewReader(input)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		b.Fatalf("%s: %v\n%s", program, err, &stderr)
	}
	return string(out)
}

func (b *bundle) runPsql(script string, args ...string) string {
	b.Helper()
	return b.runClient("psql", script, append(args, "-qAtX", "--set=ON_ERROR_STOP=1", "--file=-")...)
}

// dumpSchema returns the database's definitions, without the random key that pg_dump adds.
func (b *bundle) dumpSchema() string {
	b.Helper()
	return regexp.MustCompile(`(?m)^\\(un)?restrict .*$`).ReplaceAllString(b.runClient("pg_dump", "", "--schema-only"), "")
}

// requireNothingToMigrate runs migrate while an event trigger fails all DDL.
func (b *bundle) requireNothingToMigrate(args ...string) {
	b.Helper()
	b.exec(`create function public.forbid_ddl() returns event_trigger language plpgsql as $$ begin raise 'DDL: %', tg_tag; end $$;
		create event trigger forbid_ddl on ddl_command_start execute function public.forbid_ddl()`)
	requireEnd(b, b.startCommand(append([]string{"migrate"}, args...)...), 0, "nothing to migrate")
	b.exec(`drop event trigger forbid_ddl; drop function public.forbid_ddl`)
}

// requireMigrateRefuses checks that migrate fails with these words, and changes nothing. It returns the output.
func (b *bundle) requireMigrateRefuses(words string, args ...string) string {
	b.Helper()
	before := b.dumpSchema()
	r := b.startCommand(append([]string{"migrate"}, args...)...)
	requireEnd(b, r, 1, words)
	if after := b.dumpSchema(); after != before {
		b.Errorf("a refusal changed the database: %s", firstDifference(strings.Split(after, "\n"), strings.Split(before, "\n")))
	}
	return r.Logs()
}

// requireOutboxWorks starts a relay, and follows an inserted, an emitted and a retried event into the stream.
func (b *bundle) requireOutboxWorks(schema, name string) {
	b.Helper()
	table := postgres.Quote(schema, name)
	function := func(plain string) string { return postgres.Quote(schema, postgres.FunctionName(plain, name)) }
	r := b.startCommand()
	r.WaitLog("msg=streaming")
	insert := `insert into ` + table + ` (aggregate_type, event_type, payload, headers) values ('order', 'placed', '{}', $1) returning id`
	parked := b.text(insert, `{"bad name": "x"}`)
	ids := []string{b.text(insert, `{}`), b.text(`select ` + function("outbox_emit") + `('order', 'placed', '{}')`)}
	b.requireStream(ids)
	b.exec(`update ` + table + ` set headers = null where status = 'failed'; select ` + function("outbox_retry_all") + `()`)
	b.requireStream(append(ids, parked))
	requireLeaves(b, r)
}

// Whatever happened to the definitions, the doctor sees it, one migrate repairs it, and a second runs no DDL.
func TestMigrateRepairs(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "outbox dropped")
	t.Parallel()
	for name, c := range map[string]struct{ damage, schema, table string }{
		"tables emptied":    {damage: `truncate outbox_relay_secret, events_migrations`},
		"tables dropped":    {damage: `drop table outbox_relay_secret, outbox_relay_checkpoints, outbox_relay_history, events_migrations`},
		"outbox dropped":    {damage: `drop table events`},
		"outbox recreated":  {damage: `alter table events rename to old; create table events (like old, primary key (id))`},
		"outbox renamed":    {damage: `alter table events rename to outbox`, table: "outbox"},
		"schema renamed":    {damage: `alter schema shop rename to "New Shop"`, schema: "New Shop"},
		"functions dropped": {damage: `drop function on_events_create, gen_random_ulid, outbox_relay_ask, outbox_relay_publish cascade`},
		"function stale":    {damage: `create or replace function outbox_retry_all() returns bigint return 0`},
		"function altered":  {damage: `alter function outbox_relay_ask reset search_path`},
		"function opened":   {damage: `grant execute on function outbox_relay_ask to public`},
		"columns dropped":   {damage: `alter table events drop retried_at, drop failed_at; alter table outbox_relay_leftovers drop id`},
		"identity dropped":  {damage: `truncate events_migrations; alter table events_migrations alter id drop identity`},
		"second secret":     {damage: `insert into outbox_relay_secret (since) values (now())`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupUnmigrated(t)
			b.exec(`create schema shop; set search_path = shop`)
			b.env["OUTBOX_TABLE"] = "shop.events"
			b.migrate()
			b.exec(c.damage)
			schema := cmp.Or(c.schema, "shop")
			table := cmp.Or(c.table, "events")
			b.env["OUTBOX_TABLE"] = postgres.Quote(schema, table)
			requireEnd(t, b.startCommand("doctor"), 1, "outbox-relay migrate")
			requireEnd(t, b.startCommand("migrate"), 0, "migration applied")
			b.requireNothingToMigrate()
			requireEnd(t, b.startCommand("doctor"), 0)
			if n := b.count(`select count(*) from pg_trigger where tgrelid = $1::text::regclass and tgname not like 'check_outbox_%'`, b.env["OUTBOX_TABLE"]); n != 1 {
				t.Errorf("the outbox has %d triggers", n)
			}
			b.requireOutboxWorks(schema, table)
		})
	}
}

func TestMigrateAfterASchemaOnlyDump(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	schema := setup(t).dumpSchema()
	b := setupDatabase(t, testenv.Postgres(t), testenv.Database(t, testenv.Postgres(t)), testenv.NATSOptions{})
	b.runPsql(schema)
	requireEnd(t, b.startCommand("doctor"), 1, "outbox_relay_secret", "outbox-relay migrate")
	spy := b.spy()
	b.migrate()
	if b.dumpSchema() != schema {
		t.Error("migrate changed definitions that were right")
	}
	if b.count(`select count(*) from pg_logical_slot_peek_changes($1, null, null), outbox_relay_secret where strpos(data, encode(secret, 'hex')) > 0
		or strpos(data, secret::text) > 0`, spy) > 0 {
		t.Error("logical decoding shows the new secret")
	}
	b.requireOutboxWorks("public", "events")
}

// A repair touches no checkpoint, secret or publication, and the relay's role keeps working without new grants.
func TestMigrateKeepsHistory(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	requireLeaves(t, b.streaming())
	ids := append(b.insert(2), b.text(`select outbox_emit('order', 'placed', '{}')`))
	const history = `select concat(c, s, outbox_relay_publication_state('outbox_relay', 'events')) from outbox_relay_checkpoints c, outbox_relay_secret s`
	before := b.text(history)

	b.exec(`alter table outbox_relay_checkpoints rename publication_state to lost`)
	b.requireMigrateRefuses("no column publication_state")
	b.exec(`alter table outbox_relay_checkpoints rename lost to publication_state; alter table events rename headers to meta`)
	b.requireMigrateRefuses("restore its name")
	b.exec(`alter table events rename meta to headers; insert into outbox_relay_secret (since) values (now())`)
	_, remedy, _ := strings.Cut(b.requireMigrateRefuses("several secrets"), "the oldest: ")
	b.exec(remedy)

	for _, table := range []string{"outbox_relay_secret", "outbox_relay_checkpoints"} {
		b.exec(`alter table ` + table + ` rename to renamed`)
		_, remedy, _ = strings.Cut(b.requireMigrateRefuses("public.renamed"), "restore its name: ")
		b.exec(remedy)
	}

	b.exec(`insert into outbox_relay_secret table outbox_relay_secret; drop table outbox_relay_backlog, events_migrations; drop function outbox_relay_publish`)
	b.migrate()
	if after := b.text(history); after != before {
		t.Errorf("migrate changed %s\nto %s", before, after)
	}
	b.streaming()
	b.requireStream(ids)
}

func TestMigrateAfterTheOutboxChangedItsSchema(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	requireLeaves(t, b.streaming())
	ids := append(b.insert(1), b.text(`select outbox_emit('order', 'placed', '{}')`))
	b.exec(`create schema shop; alter table events set schema shop`)
	b.env["OUTBOX_TABLE"] = "shop.events"
	_, remedy, _ := strings.Cut(b.requireMigrateRefuses("was moved here from schema public"), "move them, too: ")
	b.exec(remedy)
	b.migrate()
	b.streaming()
	b.requireStream(append(ids, b.text(`select shop.outbox_emit('order', 'placed', '{}')`)))
}

const applicationOutbox = `create table events (id text primary key, aggregate_type text, event_type text, payload jsonb, created_at timestamptz default now());`

func (b *bundle) requireOwnIDIsKept(id string) {
	b.Helper()
	if got := b.text(`insert into events (id, aggregate_type, event_type, payload) values ($1, 'order', 'placed', '{}') returning id`, id); got != id {
		b.Errorf("the application's id %s became %s", id, got)
	}
}

func TestMigrateRefusesWithNothingChanged(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const complete = applicationOutbox + `alter table events add version int, add status text, add published_at timestamptz, add failed_at timestamptz,
		add failed_reasons text[], add failed_attempts int, add retried_at timestamptz, add retried_attempts int;`
	for name, c := range map[string]struct{ before, words, args string }{
		"the application's table": {applicationOutbox, "OUTBOX_COLUMN_ID=id", ""},
		"short id":                {complete + `alter table events alter id type varchar(26)`, "character varying(26)", ""},
		"other statuses":          {complete + `alter table events add check (status in ('NEW', 'SENT'))`, "does not list the status pending", ""},
		"unusable payload":        {complete + `alter table events alter payload type xml using null`, "is of type xml", ""},
		"a view":                  {`create view events as select 1 as id`, "is not a table", ""},
		"the application's ULID":  {`create function gen_random_ulid() returns text return 'mine'`, "is not the outbox's", ""},
		"unusable publication":    {`create publication outbox_relay with (publish = 'insert, delete')`, "publishes more than inserts", ""},
		"unknown role":            {`select`, "role nobody does not exist", "--grant-relay nobody"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupUnmigrated(t)
			b.exec(c.before)
			b.requireMigrateRefuses(c.words, strings.Fields(c.args)...)
		})
	}
}

// Schema 11 put its trigger on the application's table, and then failed.
func TestMigrateRemovesABrokenTrigger(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	b.exec(applicationOutbox + `create function audit() returns trigger language plpgsql as 'begin return new; end';
		create trigger audit before insert on events for each row execute function audit()`)
	b.runPsql(`\i ../../../migrations/001_events.sql`)
	b.requireMigrateRefuses("DROP TRIGGER on_events_create ON public.events")

	b.env["OUTBOX_COLUMN_ID"] = "id"
	requireEnd(t, b.startCommand("migrate"), 0)
	b.requireOwnIDIsKept("a")
	b.requireNothingToMigrate()
	if triggers := b.text(`select string_agg(tgname, ' ') from pg_trigger where tgrelid = 'events'::regclass`); triggers != "audit" {
		t.Errorf("the table has the triggers %s", triggers)
	}
}

func TestMigrateKeepsAnAdoptedTableWorking(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	b.env["OUTBOX_COLUMN_ID"] = "id"
	for range 2 { // the application's migrations go down and up
		b.exec(`drop table if exists events;` + applicationOutbox)
		b.requireOwnIDIsKept("a")
		requireEnd(t, b.startCommand("migrate"), 0, "all existing rows of public.events are pending")
	}
	delete(b.env, "OUTBOX_COLUMN_ID")
	b.migrate()
	b.requireOwnIDIsKept("b")
	b.startCommand()
	b.requireStream([]string{"a", "b"})
}

func TestMigrateLeavesADroppedTriggerIfTheApplicationGivesIDs(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	b.exec(`drop trigger on_events_create on events;
		insert into events (id, aggregate_type, event_type, payload, status, created_at) values ('mine', 'order', 'placed', '{}', 'pending', now())`)
	b.requireNothingToMigrate()
}

// The blue/green recipe of docs/moving.md, with either way to create the new cluster's tables.
func TestMigrateAfterASubscription(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, createTables := range map[string]func(blue, green *bundle){
		"dump": func(blue, green *bundle) {
			green.runPsql(blue.runClient("pg_dump", "", "--schema-only", "--no-privileges"))
		},
		"migrate": func(_, green *bundle) { green.migrate() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			blue := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
			ids := blue.pastRun(3)
			green := blue.elsewhere(testenv.OwnPostgres(t, nil))
			createTables(blue, green)
			blue.exec(`create publication move for table events, outbox_relay_secret, ` + strings.Join(outbox.OwnTables, ", "))
			green.exec(`create subscription move connection ` + quote.Literal(blue.url) + ` publication move`)
			testenv.Eventually(t, "all tables copied", func() bool {
				return green.count(`select count(*) from pg_subscription_rel where srsubstate not in ('r', 's')`) == 0
			})
			green.exec(`drop subscription move`)
			green.migrate()
			green.adopt(0, green.with())
			green.streaming()
			green.requireStream(append(ids, green.text(`select outbox_emit('order', 'placed', '{}')`)))
		})
	}
}

func TestMigrateReportsAnEditedTriggerAfterARename(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setup(t)
	b.exec(b.text(`select replace(pg_get_functiondef('on_events_create'::regproc), '''event_''', '''evt_''')`))
	b.requireNothingToMigrate()
	b.exec(`alter schema public rename to shop`)
	b.env["OUTBOX_TABLE"] = "shop.events"
	b.requireMigrateRefuses(`make it call "shop"."gen_random_ulid"()`)
}

func TestMigrateGrantsOnlyOnce(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	b.env["OUTBOX_TABLE"] = "orders"
	grants := []string{"--grant-relay", testenv.RelayName, "--grant-writer", "outbox_writer"}
	requireEnd(t, b.startCommand(append([]string{"migrate"}, grants...)...), 0)
	b.requireNothingToMigrate(grants...)
}

// The relay's role isn't allowed to grant privileges. If it runs migrate, its GRANT does nothing, and the log must say so.
func TestMigrateReportsGrantsWithoutEffect(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	grants := []string{"migrate", "--grant-relay", testenv.RelayName, "--grant-writer", "outbox_writer"}
	for name, revoke := range map[string]string{
		"the relay's column":  `revoke update (published_at) on events from ` + testenv.RelayName,
		"the relay's table":   `revoke delete on outbox_relay_leftovers from ` + testenv.RelayName,
		"the writer's column": `revoke insert (id) on events from outbox_writer`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			requireEnd(t, b.startCommand(grants...), 0)
			asRelay := b.asRelay(b.with())
			b.exec(revoke)
			requireEnd(t, testenv.StartRelay(t, asRelay, grants...), 0, "level=WARN", "privileges were granted", "run migrate again as the owner")

			// The owner's run grants the privilege. After it, the relay's role has nothing left to grant.
			for _, env := range []map[string]string{b.with(), asRelay} {
				command := testenv.StartRelay(t, env, grants...)
				requireEnd(t, command, 0)
				if strings.Contains(command.Logs(), "privileges were granted") {
					t.Errorf("a needless warning:\n%s", command.Logs())
				}
			}
		})
	}
}

func TestMigrateLeavesANewerSchemaAlone(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	b.exec(`alter function outbox_retry set work_mem = '1MB'; insert into events_migrations (version_id, is_applied) values (1000, true)`)
	b.requireNothingToMigrate()

	// After a dump without data, only the functions say which schema this is.
	b.exec(`truncate events_migrations;` + b.text(`select replace(pg_get_functiondef('outbox_relay_publish'::regproc), 'relay schema ', 'relay schema 10')`))
	b.requireNothingToMigrate()
	before := b.dumpSchema()
	b.runPsql(b.printMigration())
	if b.dumpSchema() != before {
		t.Error("the printed SQL changed a newer schema")
	}
	b.env["OUTBOX_TABLE"] = "orders"
	b.requireMigrateRefuses("a newer release")
}

func TestAnyTableName(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "key word")
	t.Parallel()
	for name, table := range map[string]string{
		"longest":      strings.Repeat("é", 31) + "x",
		"syntax":       "$$ $outbox_relay$ {id} %s @a $1 \\ ' \"\n-- +goose Down",
		"variable":     "part",
		"key word":     "select",
		"another tool": "schema",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupUnmigrated(t)
			schema := cmp.Or(map[string]string{"syntax": table}[name], "public")
			b.exec(`create table schema_migrations (version bigint); create schema if not exists ` + postgres.Quote(schema))
			b.env["OUTBOX_TABLE"] = postgres.Quote(schema, table)
			script, stderr, _ := strings.Cut(b.printMigration("--partitioned"), "\n-- Warning: ")
			b.applyByGoose(script)
			b.requireNothingToMigrate()
			_, cure, _ := strings.Cut(stderr, "`DELETE FROM ")
			cure, _, _ = strings.Cut(cure, "`")
			if _, err := b.sql.Exec(t.Context(), "DELETE FROM "+cure); (err != nil) != (name == "another tool") {
				t.Errorf("the statement for a subscriber must work, except on another tool's table: %v", err)
			}
			b.migrate()
			b.exec(`create table past partition of ` + b.env["OUTBOX_TABLE"] + ` for values from ('2020-01-01') to ('2021-01-01');
				set search_path = ` + postgres.Quote(schema))
			added := b.count(`select count(*) from outbox_relay_add_partitions($1::text::regclass, 'day', 1)`, b.env["OUTBOX_TABLE"])
			dropped := b.count(`select count(*) from outbox_relay_drop_partitions($1::text::regclass, '1 day')`, b.env["OUTBOX_TABLE"])
			if added != 2 || dropped != 1 {
				t.Errorf("%d partitions added and %d dropped, want 2 and 1", added, dropped)
			}
			b.requireOutboxWorks(schema, table)
			requireEnd(t, b.startCommand("doctor"), 0)
			requireEnd(t, b.startCommand("status"), 0)
		})
	}
}

// A running relay follows the secret that migrate creates, and still accepts those that it has seen.
func TestSecretIsReplacedWhileRunning(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming()
	const emit = `select outbox_emit('order', 'placed', '{}')`
	r.Freeze() // it reads the first event after that event's secret is gone
	b.exec(`select pg_logical_emit_message(true, 'outbox_event:' || 'events'::regclass::oid, 'forged')`)
	ids := []string{b.text(emit)}
	b.exec(`truncate outbox_relay_secret; insert into outbox_relay_secret (since) values ('epoch')`)
	ids = append(ids, b.text(emit))
	r.Thaw()
	b.requireStream(ids)

	for _, damage := range []string{`truncate outbox_relay_secret`, `drop table outbox_relay_secret`} {
		b.exec(damage)
		requireEnd(t, b.startCommand("migrate"), 0, "the secret was deleted")
		id := b.text(emit)
		b.requireStatus("published", b.insert(1))
		if messages := b.messages(); messages[len(messages)-2].id != id {
			t.Fatalf("after %s and migrate, event %s is lost", damage, id)
		}
	}
}
