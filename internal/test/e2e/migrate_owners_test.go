package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

// trap is the body of a function that fails whoever calls it.
const trap = ` language plpgsql as $$ begin raise 'a foreign function ran as %', current_user; end $$;`

func TestMigrateBuildsOnNothingOfUntrustedRoles(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	intern := b.someone("_intern", `grant create on schema public to %s`)
	for object, create := range map[string]string{
		"ROUTINE public.gen_random_ulid()":  `create function gen_random_ulid() returns text` + trap,
		"ROUTINE public.on_events_create()": `create function on_events_create() returns trigger` + trap,
		"ROUTINE public.outbox_emit(text)":  `create function outbox_emit(text) returns text` + trap,
		"ROUTINE public.unnest(text[])":     `create function unnest(text[]) returns setof text` + trap,
		"TABLE public.outbox_relay_secret":  `create table outbox_relay_secret (since timestamptz, secret bytea)`,
		"TABLE public.events_migrations":    `create view events_migrations as select 1 as version_id, true as is_applied`,
	} {
		_, err := intern.Exec(t.Context(), `drop owned by current_user;`+create)
		b.must(err)
		b.requireMigrateRefuses("owns " + object)
	}
}

func TestOverloadsAreNeverCalled(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	b.env["OUTBOX_RETENTION"] = "1h"
	requireEnd(t, b.startCommand("migrate", "--partitioned"), 0)
	b.exec(`create table past partition of events for values from ('2020-01-01') to ('2021-01-01')`)
	_, err := b.someone("_intern", `grant create on schema public to %s`).Exec(t.Context(), `
		create function outbox_relay_publication_state(text, regclass) returns text`+trap+`
		create function outbox_relay_drop_partitions(regclass, text) returns setof text`+trap+`
		create function unnest(text[]) returns setof text`+trap+`
		create function cardinality(text[]) returns int`+trap)
	b.must(err)
	b.requireOutboxWorks("public", "events")
	b.startCommand()
	testenv.Eventually(t, "the retention to drop a partition", func() bool { return b.count(`select count(to_regclass('past'))`) == 0 })
	requireEnd(t, b.startCommand("doctor"), 1, "could use it to run code")
}

// The installer need not own the schema, and its functions keep working when a superuser repairs the outbox.
func TestSuperuserRepairsTheOutboxOfAnotherRole(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	installer := b.someone("_installer", `grant create on schema public to %s`, b.text(`select format('grant create on database %I to %%s', current_database())`))
	_, err := installer.Exec(t.Context(), b.printMigration())
	b.must(err)
	b.exec(`drop table outbox_relay_secret, events_migrations; drop function outbox_relay_ask`)
	b.migrate()
	_, err = installer.Exec(t.Context(), `select outbox_relay_ask('events', '{}') from outbox_relay_secret, events_migrations limit 0`)
	b.must(err)
	b.requireNothingToMigrate()
	b.requireOutboxWorks("public", "events")
}
