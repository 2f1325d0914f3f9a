package e2e

import (
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// installers run the built-in table's installation, as the command and as its printed SQL.
var installers = map[string]func(b *bundle){
	"migrate": func(b *bundle) { b.migrate() },
	"print":   func(b *bundle) { b.runPsql(b.printMigration()) },
}

func (b *bundle) hasSchema(name string) bool {
	b.Helper()
	return b.count(`select count(*) from pg_namespace where nspname = $1`, name) > 0
}

func TestMigrateCreatesTheFirstSchema(t *testing.T) {
	testenv.NotShort(t)
	t.Parallel()
	for name, install := range installers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupUnmigrated(t)
			b.env["OUTBOX_TABLE"] = `"Our $$ outbox".events`
			b.exec(`create table orders (id int primary key); create publication outbox_relay for table orders with (publish = 'insert')`)
			install(b)
			b.exec(`alter publication outbox_relay drop table orders`)
			b.requireNothingToMigrate()
			b.requireOutboxWorks("Our $$ outbox", "events")
		})
	}
}

// A typo in OUTBOX_TABLE must not build a second outbox.
func TestMigrateCreatesNoSchemaForASecondOutbox(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	b.migrate("TABLE=outbox.events")
	for _, tables := range []string{"outbx.events", "outbox.events,outbx.events", "outbx.events,outbox.events"} {
		b.env["OUTBOX_TABLE"] = tables
		refusal := b.requireMigrateRefuses("schema outbx does not exist")
		if !strings.Contains(refusal, `CREATE SCHEMA "outbx"`) || !strings.Contains(refusal, "OUTBOX_TABLE") {
			t.Errorf("the refusal lacks a remedy: %s", refusal)
		}
		if _, err := b.sql.Exec(t.Context(), b.printMigration()); err == nil || !strings.Contains(err.Error(), "schema outbx does not exist") {
			t.Errorf("the printed SQL for %s: %v", tables, err)
		}
	}

	// Another relay has a publication of its own.
	b.migrate("TABLE=billing.events", "PUBLICATION=outbox_relay_billing")
}

// By default, psql continues after an error. The second table then finds a publication without an outbox.
func TestPrintedMigrationCreatesNoSchemaForAnAdditionalTable(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	b.exec(`create view events as select`)
	b.env["OUTBOX_TABLE"] = "events,tenant.events"
	b.runClient("psql", b.printMigration(), "-qX", "--file=-")
	if b.hasSchema("tenant") {
		t.Error("the schema of the additional table was created")
	}
}

func TestMigrateCreatesNoSchemaForTheApplicationsTable(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, variable := range []string{"OUTBOX_COLUMN_ID=id", "OUTBOX_TABLE_LAYOUT=as-is"} {
		b := setupUnmigrated(t)
		name, value, _ := strings.Cut(variable, "=")
		b.env[name] = value
		b.env["OUTBOX_TABLE"] = "shop.outbox"
		b.env["OUTBOX_AFTER_PUBLISH"] = "delete"
		b.requireMigrateRefuses("does not exist")
		if _, err := b.sql.Exec(t.Context(), b.printMigration()); err == nil || b.hasSchema("shop") {
			t.Errorf("with %s, the printed SQL has created the schema: %v", variable, err)
		}
	}
}

// OUTBOX_TABLE is easily forgotten between the first migrate and the first start, when there is no checkpoint yet.
func TestForgottenTableIsNoticedBeforeTheFirstStart(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	b.migrate("TABLE=outbox.events")
	for _, command := range []string{"run", "status", "doctor"} {
		r := b.startCommand(command)
		requireEnd(t, r, 1, "OUTBOX_TABLE=outbox.events")
		if strings.Contains(r.Logs(), "create it with") {
			t.Errorf("%s advises a second outbox:\n%s", command, r.Logs())
		}
	}
	requireEnd(t, b.startCommand("migrate"), 0, "level=WARN", "installing an additional outbox", "OUTBOX_TABLE=outbox.events")
}

func TestSecondOutboxOfAForgottenTableIsReported(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const unread = "no relay publishes the outbox outbox.events"
	b := setupUnmigrated(t)
	b.migrate("TABLE=outbox.events")
	b.migrate()
	id := b.text(`insert into outbox.events (aggregate_type, event_type, payload) values ('order', 'placed', '{}') returning id`)
	r := b.streaming()
	requireWords(t, r.Logs(), "level=WARN", unread)
	requireWords(t, b.runToEnd(0, "doctor"), "warning  outbox_unread", unread)
	requireWords(t, unwrap(b.runToEnd(0, "status")), "NOTICE", unread)
	requireWords(t, unwrap(b.runToEnd(0, "wait")), `Every event in "public"."events"`, unread)

	// A slot of the same database may be that of the other outbox's relay.
	other := b.env["OUTBOX_SLOT"] + "_other"
	b.exec(`select pg_create_logical_replication_slot($1, 'pgoutput')`, other)
	if said := b.runToEnd(0, "doctor"); strings.Contains(said, unread) {
		t.Errorf("doctor warns despite another slot:\n%s", said)
	}
	b.exec(`select pg_drop_replication_slot($1)`, other)

	// These are the steps of docs/frameworks.md.
	requireLeaves(t, r)
	requireEnd(t, b.startCommand("drop", b.env["OUTBOX_SLOT"]), 0)
	b.migrate("TABLE=outbox.events")
	r = b.streaming("TABLE=outbox.events")
	testenv.Eventually(t, "the event to be published", func() bool {
		return b.text(`select status::text from outbox.events where id = $1`, id) == "published"
	})
	if strings.Contains(r.Logs(), "level=WARN") {
		t.Errorf("the relay still warns:\n%s", r.Logs())
	}
}

func TestMigrateAdvisesOnSchemaTools(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const alembic = `create table alembic_version (version_num text)`
	const doctrine = `create table doctrine_migration_versions (version text)`
	for name, c := range map[string]struct {
		before, table string
		want          []string // nil: no advice
	}{
		"empty database":              {table: "events"},
		"unknown tool":                {`create table orders ()`, "events", []string{"level=INFO", "events, events_migrations and outbox_relay_*"}},
		"Alembic":                     {alembic, "events", []string{"level=WARN", "tool=Alembic", "docs/frameworks.md#"}},
		"Drizzle":                     {`create table orders (); create schema drizzle; create table drizzle.__drizzle_migrations ()`, "events", []string{"tool=Drizzle"}},
		"another table name":          {alembic, "outbox", []string{"outbox, outbox_migrations and outbox_relay_*"}},
		"Alembic, in another schema":  {before: alembic, table: "outbox.events"},
		"Doctrine":                    {doctrine, "events", []string{"level=WARN", "schema_filter"}},
		"Doctrine, in another schema": {doctrine, "outbox.events", []string{"level=WARN", "schema_filter", "the schema outbox"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupEmptyDatabase(t)
			b.exec(c.before)
			b.env["OUTBOX_TABLE"] = c.table
			findAdvice := func() (advice string) {
				r := b.startCommand("migrate")
				requireEnd(t, r, 0)
				for line := range strings.Lines(r.Logs()) {
					if strings.Contains(line, "schema tool") {
						advice += line
					}
				}
				return advice
			}
			advice := findAdvice()
			if strings.Count(advice, "\n") != min(len(c.want), 1) {
				t.Errorf("the advice is %q", advice)
			}
			for _, want := range c.want {
				if !strings.Contains(advice, want) {
					t.Errorf("the advice lacks %q: %s", want, advice)
				}
			}
			if again := findAdvice(); again != "" {
				t.Errorf("a migrate that installs nothing gives advice: %s", again)
			}
		})
	}
}

func TestFirstMigrationChecksAllTablesFirst(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	b.env = b.with("TABLE=a.events,b.events,a.more")
	requireWords(t, b.runToEnd(1, "migrate"), "nothing was installed", `CREATE SCHEMA "b"`)
	if b.hasSchema("a") {
		t.Error("the first table was installed")
	}
	b.exec(`create schema b`)
	b.runToEnd(0, "migrate")
}
