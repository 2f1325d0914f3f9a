package e2e

// This file tests that migrate adds no column that would stop a subscription.

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

const (
	subscribersReady = "--subscribers-ready"
	// dropNewColumn makes the relay's tables look like those of an older schema.
	dropNewColumn = `alter table outbox_relay_checkpoints drop stream_server;`
)

// requireColumnRefused requires that migrate changes nothing, and returns what it says.
func (b *bundle) requireColumnRefused(words ...string) string {
	b.Helper()
	refusal := b.requireMigrateRefuses("nothing was migrated")
	requireWords(b, refusal, append(words, subscribersReady, otherReadersPage)...)
	return refusal
}

func (b *bundle) awaitWalsender(application string) {
	b.Helper()
	testenv.Eventually(b, "the walsender of "+application, func() bool {
		return b.count(`select count(*) from pg_stat_activity
			where datname = current_database() and application_name = $1 and query like 'START_REPLICATION%'`, application) == 1
	})
}

// readAsClient reads a new slot as a CDC tool does, and returns the function that stops it.
func (b *bundle) readAsClient(application, publication string) (stop func()) {
	b.Helper()
	client := exec.CommandContext(b.Context(), testenv.PostgresProgram(b, b.cluster, "pg_recvlogical"), "--dbname", b.url, "--start", "--no-loop",
		"--slot", b.createOtherSlot("client", "pgoutput"), "--file=-", "--option=proto_version=1", "--option=publication_names="+publication)
	client.Env = append(client.Environ(), "PGAPPNAME="+application)
	b.must(client.Start())
	b.awaitWalsender(application)
	return func() {
		b.must(client.Process.Kill())
		_ = client.Wait() // it reports the signal
		testenv.Eventually(b, "the slot's release", func() bool {
			return b.count(`select count(*) from pg_replication_slots where database = current_database() and active`) == 0
		})
	}
}

func TestUpgradeWaitsForTheSubscriber(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const users = `create table users (id int primary key)`
	b := setupBare(t, testenv.OwnPostgres(t, nil))
	old := testenv.ReleaseBinary(t, testenv.Commit120)
	requireEnd(t, testenv.StartBinary(t, old, b.env, "migrate"), 0)
	b.exec(users + `; create publication warehouse for all tables`)
	oldScript := testenv.StartBinary(t, old, nil, "migrate", "--print")
	requireEnd(t, oldScript, 0)
	subscriber := b.subscribeElsewhere(oldScript.Logs() + `delete from events_migrations;` + users)
	b.awaitWalsender("warehouse")
	testenv.StartBinary(t, old, b.env).WaitLog("msg=streaming")

	refusal := b.requireColumnRefused("publication warehouse", "public.outbox_relay_checkpoints.stream_server", "the subscription of slot warehouse_")
	subscriber.runAsOwner(0, "migrate")
	subscriber.exec(regexp.MustCompile("DELETE [^`]+").FindString(refusal))
	b.runAsOwner(0, "migrate "+subscribersReady)
	b.runAsOwner(0, "migrate") // nothing is left to add

	ids := b.insert(2)
	b.requireStatus("published", ids)
	b.exec(`insert into users values (1)`)
	testenv.Eventually(t, "the user", func() bool { return subscriber.count(`select count(*) from users`) == 1 })
	if failures := subscriber.count(`select apply_error_count from pg_stat_subscription_stats`); failures > 0 {
		t.Errorf("the subscription has failed %d times", failures)
	}
}

// No slot here has a reader, so each could be that of a disabled subscription.
func TestMigrateRefusesOnlyColumnsThatAreSent(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const (
		publish     = `create publication warehouse for `
		ownTable    = `create table ob (id bigint, aggregate_type text, event_type text, payload jsonb, created_at timestamptz not null default now())`
		partitioned = ownTable + ` partition by range (created_at); create schema parts; create table parts.ob_all partition of ob default;`
		ofRelay     = "public.outbox_relay_checkpoints.stream_server"
	)
	adopted := []string{"TABLE=ob", "COLUMN_ID=id", "PUBLICATION=ob"}
	for name, c := range map[string]struct {
		sql       string
		variables []string
		plugin    string
		// column is one that the refusal names. It is empty if migrate must succeed.
		column string
	}{
		"all tables":             {sql: dropNewColumn + publish + `all tables`, plugin: "pgoutput", column: ofRelay},
		"the schema":             {sql: dropNewColumn + publish + `tables in schema public`, plugin: "pgoutput", column: ofRelay},
		"the table":              {sql: dropNewColumn + publish + `table outbox_relay_checkpoints`, plugin: "pgoutput", column: ofRelay},
		"the secret":             {sql: `alter table outbox_relay_secret drop retired;` + publish + `all tables`, plugin: "pgoutput", column: "secret.retired"},
		"an application's table": {sql: ownTable + `;` + publish + `table ob`, variables: adopted, plugin: "pgoutput", column: "public.ob.status"},
		"a partition of it":      {sql: partitioned + publish + `table parts.ob_all`, variables: adopted, plugin: "pgoutput", column: "public.ob.status"},
		"the partition's schema": {sql: partitioned + publish + `tables in schema parts`, variables: adopted, plugin: "pgoutput", column: "public.ob.status"},

		"a column list":    {sql: dropNewColumn + publish + `table outbox_relay_checkpoints (slot, phase)`, plugin: "pgoutput"},
		"another table":    {sql: dropNewColumn + publish + `table events`, plugin: "pgoutput"},
		"another schema":   {sql: dropNewColumn + `create schema other;` + publish + `tables in schema other`, plugin: "pgoutput"},
		"no new column":    {sql: publish + `all tables`, plugin: "pgoutput"},
		"only a new table": {sql: `drop table outbox_relay_holds;` + publish + `all tables`, plugin: "pgoutput"},
		"a table as it is": {sql: boxTable + `;` + publish + `all tables`, variables: append([]string{"PUBLICATION=box"}, boxAsIs...), plugin: "pgoutput"},
		"another plugin":   {sql: dropNewColumn + publish + `all tables`, plugin: "test_decoding"},
		"no other slot":    {sql: dropNewColumn + publish + `all tables`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupBare(t, testenv.Postgres(t))
			b.runAsOwner(0, "migrate")
			b.env = b.with(c.variables...)
			b.exec(c.sql)
			if c.plugin != "" {
				b.createOtherSlot("warehouse", c.plugin)
			}
			if c.column != "" {
				b.requireColumnRefused("publication warehouse", c.column, "which may be a subscription's")
				b.runAsOwner(0, "migrate "+subscribersReady)
			}
			b.runAsOwner(0, "migrate")
		})
	}
}

func TestMigrateTellsSubscriptionsFromOtherReaders(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const users = `create table users (id int primary key);`
	b := setupBare(t, testenv.OwnPostgres(t, nil))
	b.exec(users + `create publication warehouse for table users; create publication "all 'of' it" for all tables;
		create role owner login; grant create on schema public to owner; grant create on database ` + b.database() + ` to owner`)
	owner := *b
	owner.env = b.with("POSTGRES_URL=" + strings.Replace(b.url, "postgres@", "owner@", 1))
	owner.runAsOwner(0, "migrate")
	requireMigrates := func(as *bundle) {
		t.Helper()
		b.exec(dropNewColumn)
		as.runAsOwner(0, "migrate")
	}

	// A stopped relay of another schema is known by its checkpoint.
	b.exec(`create schema billing`)
	neighbour := *b
	neighbour.env = b.with("TABLE=billing.events", "SLOT=billing", "PUBLICATION=billing")
	neighbour.runAsOwner(0, "migrate")
	r := neighbour.startCommand("run")
	r.WaitLog("msg=streaming")
	requireMigrates(&owner)
	requireLeaves(t, r)
	requireMigrates(b)
	b.exec(`select pg_drop_replication_slot('billing')`)

	for application, as := range map[string]*bundle{"indexer": b, "Debezium Streaming": &owner} {
		stop := b.readAsClient(application, "warehouse")
		requireMigrates(as)
		stop()
		b.exec(`select pg_drop_replication_slot(slot_name) from pg_replication_slots`)
	}

	subscriber := b.subscribeElsewhere(users)
	b.awaitWalsender("warehouse")
	requireMigrates(b) // its publication has only users
	b.exec(dropNewColumn)
	owner.requireColumnRefused("which may be a subscription's")
	for _, catalog := range []string{"pg_stat_activity", "pg_replication_slots"} {
		b.exec(`revoke select on ` + catalog + ` from public`)
		owner.requireColumnRefused()
	}

	subscriber.exec(`alter subscription warehouse set (binary = true, streaming = true)`)
	subscriber.exec(`alter subscription warehouse add publication "all 'of' it" with (refresh = false)`)
	testenv.Eventually(t, "the new publication", func() bool {
		return b.count(`select count(*) from pg_stat_activity where query like 'START_REPLICATION%all %'`) == 1
	})
	b.requireColumnRefused(`publication "all 'of' it"`, "the subscription of slot")
}

func TestSubscriberOfAnAdditionalOutboxStopsAllMigrations(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupBare(t, testenv.Postgres(t), "TABLE=public.events,billing.events")
	b.exec(`create schema billing`)
	b.runAsOwner(0, "migrate")
	b.exec(dropNewColumn + `alter table billing.events drop retried_at; create publication warehouse for tables in schema billing`)
	b.createOtherSlot("warehouse", "pgoutput")
	b.requireColumnRefused("billing.events.retried_at", `DELETE FROM "billing"."events_migrations"`)

	dev := b.startCommand("dev", "--yes")
	requireEnd(t, dev, 1, subscribersReady)

	firstStatement, _, _ := strings.Cut(b.printMigration(), "-- +goose StatementEnd")
	b.requireRefused("print this SQL again, with "+subscribersReady, firstStatement)
	b.runPsql(b.printMigration(subscribersReady))
	b.requireNothingToMigrate()
}
