package e2e

import (
	"fmt"
	"maps"
	"net/url"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// setupByInit creates the tables, and configures the relay with what init --yes proposes. It returns init's report.
func setupByInit(t *testing.T, create string) (guest, string) {
	t.Helper()
	g := setupGuest(t, create)
	file, report, err := g.runInit(nil, "--yes")
	if err != nil {
		t.Fatalf("init: %v\n%s", err, report)
	}
	g.sourceFile(file)
	return g, report
}

const inLosAngeles = `do $$ begin execute format('alter database %I set timezone = ''America/Los_Angeles''', current_database()); end $$; set timezone = 'America/Los_Angeles';`

// The settings of init give the same whole message from the table and from the slot, in the order of the inserts, and at the right times.
func TestInitKeepsEveryColumn(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const trace = "00-11111111111111111111111111111111-2222222222222222-01"
	insert := func(first, last int) string {
		return fmt.Sprintf(`insert into outbox (payload) select n from generate_series(%d, %d) n;`, first, last)
	}
	g, report := setupByInit(t, inLosAngeles+`create table outbox (n bigserial primary key, event_id uuid not null unique default gen_random_uuid(),
		event_type text default 'user.created', tenant_id text default 'acme', trace_context bytea default '{"traceparent": "`+trace+`"}', payload text,
		last_error text default 'private', status text default 'new', created_at timestamp default now(), available_at timestamp default now(), sent_at timestamp);
		insert into outbox (payload, status, sent_at) values ('old', 'sent', now()), ('cancelled', 'cancelled', null);
		insert into outbox (payload, available_at) values ('in an hour', now() + '1 hour');`+insert(1, 9))
	requireWords(t, report, "a poller's bookkeeping", "The oldest pending row is", "would publish at once: 9")
	receiver := newReceiver(t, nil)
	g.env = g.with("RETENTION=6h")
	maps.Copy(g.env, map[string]string{"OTEL_EXPORTER_OTLP_ENDPOINT": receiver.URL, "OTEL_BSP_SCHEDULE_DELAY": "50"})
	g.migrate()
	g.streaming()
	g.exec(insert(10, 10) + `insert into outbox (payload, status) values ('cancelled', 'cancelled'); insert into outbox (payload, available_at) values ('later', now() + '2 s')`)
	testenv.Eventually(t, "11 messages", func() bool { return g.last() >= 11 })
	g.expect(0, "", "wait")
	for i, m := range g.messages() {
		h := m.Header
		payload := fmt.Sprint(i + 1)
		contentType := "application/json"
		if i == 10 {
			payload = "later"
			contentType = "text/plain;charset=utf-8"
		}
		created, err := time.Parse(time.RFC3339, h.Get("ce-time"))
		got := fmt.Sprint(m.Subject, " ", string(m.Data), " ", h["tenant_id"], h["traceparent"], h["content-type"], h["last_error"], len(h.Get("ce-id")))
		if want := fmt.Sprintf("events.user.created %s [acme] [%s] [%s] [] 36", payload, trace, contentType); got != want || err != nil || m.Time.Sub(created).Abs() > 2*time.Hour {
			t.Errorf("message %d is %s, created at %s; want %s", i+1, got, h.Get("ce-time"), want)
		}
	}
	receiver.byID(t, 11)
	g.awaitRows(12, "outbox where sent_at between now() - interval '3 hours' and now() + interval '1 hour'")
	g.expect(0, "No findings", "verify")
	g.expect(0, `"tenant_id":"acme"`, "show "+g.text(`select event_id::text from outbox where payload = 'in an hour'`))
	if check := g.findCheck("time_zone"); check.State != "ok" {
		t.Errorf("doctor finds %+v", check)
	}
	// In the wrong zone, the row that is due in an hour would be published now.
	requireWords(t, g.expect(1, "OUTBOX_TIME_ZONE=America/Los_Angeles", "doctor", "TIME_ZONE=UTC"), "old_rows")

	g.expect(0, "", "replay --all --yes --after "+g.text(`select event_id::text from outbox where payload = '2'`))
	var replayed []string
	for _, m := range g.messages()[11:] {
		replayed = append(replayed, string(m.Data))
	}
	if got := strings.Join(replayed, " "); got != "3 4 5 6 7 8 9 10 later" {
		t.Errorf("the replay has %s", got)
	}
}

// An event that was inserted before the publication had its header column gets it from the row.
func TestHeaderColumnOfBuiltInTable(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	requireLeaves(t, b.streaming())
	b.exec(`alter table events add tenant text default 'acme'`)
	ids := b.insert(1)
	b.env = b.with("HEADER_COLUMNS=tenant:ce-tenant,aggregate_type")
	b.migrate()
	b.streaming()
	for _, m := range b.requireStream(append(ids, b.insert(1)...)) {
		if m.Header.Get("ce-tenant") != "acme" || m.Header.Get("aggregate_type") != m.Header.Get("ce-aggregatetype") {
			t.Errorf("message %s has the headers %v", m.id, m.Header)
		}
	}
}

// A precision or a domain changes neither what init proposes, nor whether the relay works with that.
func TestDomainsChangeNoVerdict(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const domains = `create type phase as enum ('new', 'sent'); create domain d_phase as phase default 'new'; create domain dd_phase as d_phase;
		create domain d_id as bigint not null; create domain dd_id as d_id; create domain d_json as jsonb; create domain dd_json as d_json;
		create domain d_time as timestamptz(3) not null default '-infinity'; create domain dd_time as d_time;`
	for name, c := range map[string]struct{ columns, variable, done string }{
		"precision":         {`id bigint primary key, payload jsonb, sent_at timestamp(3) not null default '0001-01-01'`, "PUBLISHED_AT=sent_at", "sent_at > '2000-01-01'"},
		"precision in cast": {`id bigint primary key, payload jsonb, sent_at timestamp(0) not null default '0001-01-01'::timestamp(0)`, "PUBLISHED_AT=sent_at", "sent_at > '2000-01-01'"},
		"time":              {`id dd_id unique, payload dd_json, sent_at dd_time`, "PUBLISHED_AT=sent_at", "sent_at > '2000-01-01'"},
		"enum":              {`id dd_id primary key, payload dd_json, status dd_phase`, "STATUS_PUBLISHED=sent", "status::text = 'sent'"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g, report := setupByInit(t, domains+`create table outbox (`+c.columns+`); insert into outbox values (1, '1')`)
			requireWords(t, report, c.variable, "COLUMN_PAYLOAD=payload")
			g.migrate()
			g.streaming()
			g.exec(`insert into outbox values (2, '2')`)
			g.requireIDs("1 2")
			g.awaitRows(2, "outbox where "+c.done)
			g.runEach(g.findCheck("sweep").SQL)
			if check := g.findCheck("sweep"); check.State != "ok" {
				t.Errorf("with its own index, doctor finds %+v", check)
			}
		})
	}
}

func TestLargeObjectIsRefused(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for kind, variable := range map[string]string{"oid": "PAYLOAD_COLUMNS=id,payload", "text": "COLUMN_PAYLOAD=payload"} {
		t.Run(kind, func(t *testing.T) {
			const refusal = `column "payload" of table "public"."outbox" refers to large objects`
			g := setupGuest(t, `create table outbox (id serial primary key, payload `+kind+`, sent_at timestamptz)`, "TABLE=outbox", "COLUMN_PUBLISHED_AT=sent_at", variable)
			g.migrate()
			g.exec(`insert into outbox (payload) values (lo_from_bytea(0, '{}'))`)
			if file, report, err := g.runInit(nil, "--yes"); err == nil || file != "" || !strings.Contains(report, refusal) {
				t.Errorf("init: %v\n%s%s", err, file, report)
			}
			g.expect(1, refusal, "migrate", g.asOwner())
			g.expect(1, "refers to large objects", "doctor")
			g.expect(1, refusal, "run")
		})
	}
}

func TestSettingNeedsAPrivilege(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id serial primary key, payload text, sent timestamptz); insert into box default values`, "AFTER_PUBLISH=keep")
	g.migrate()
	remedy := "outbox-relay migrate --grant-relay " + g.role
	g.expect(1, remedy, "run", "AFTER_PUBLISH=delete")
	g.expect(1, remedy, "run", "AFTER_PUBLISH=mark", "COLUMN_PUBLISHED_AT=sent")
	if n := g.count(`select count(*) from outbox_relay.outbox_relay_checkpoints`); n != 0 {
		t.Fatal("a relay has begun")
	}
	g.env = g.with("AFTER_PUBLISH=mark", "COLUMN_PUBLISHED_AT=sent")
	g.migrate()
	requireWords(t, g.streaming("RETENTION=1h").Logs(), "a setting needs a privilege", "GRANT DELETE", remedy)
	g.requireIDs("1")
}

func TestBackupsAfterMigrate(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id serial primary key, payload text, sent timestamptz)`, "COLUMN_PUBLISHED_AT=sent")
	app := g.role + "_app"
	backup := g.role + "_backup"
	g.exec(fmt.Sprintf(`create role %[1]s login; create role %[2]s login; alter table box owner to %[1]s; grant select on box, box_id_seq to %[2]s;
		do $$ begin execute format('alter database %%I owner to %[1]s', current_database()); end $$`, app, backup))
	dump := func(role string, args ...string) error {
		address, err := url.Parse(g.url)
		g.must(err)
		address.User = url.User(role)
		return exec.CommandContext(t.Context(), "pg_dump", append(args, address.String())...).Run()
	}
	g.must(dump(backup))
	log := g.expect(0, "pg_dump fails for "+backup+", which", "migrate --grant-relay "+g.role, g.asOwner())
	g.must(dump(app))
	if dump(backup) == nil {
		t.Fatal("the backup role can read the secret")
	}
	requireWords(t, log, "--exclude-table='*.outbox_relay_*'")
	g.must(dump(backup, "--exclude-table=*.outbox_relay_*"))
	g.runEach(regexp.MustCompile(`GRANT .*`).FindString(g.findCheck("backups").Remedy))
	g.must(dump(backup))
	if check := g.findCheck("backups"); check.State != "ok" {
		t.Errorf("doctor finds %+v", check)
	}
}

// Kiritimati is 14 hours ahead of UTC, and Pago Pago 11 behind, so one of them always has another date.
func TestDateIsDueAtLocalMidnight(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, zone := range []string{"Pacific/Kiritimati", "Pacific/Pago_Pago"} {
		t.Run(zone, func(t *testing.T) {
			t.Parallel()
			g := setupGuest(t, `create table box (id serial primary key, n smallserial, payload text, due date, sent timestamptz)`,
				"COLUMN_PUBLISHED_AT=sent", "COLUMN_DUE_AT=due", "COLUMN_ORDER=n", "FOLLOW=rows", "TIME_ZONE="+zone)
			insert := fmt.Sprintf(`insert into box (due) values ((now() + '10 min') at time zone '%s' + '1 day'), (now() at time zone '%[1]s')`, zone)
			g.exec(insert)
			g.migrate()
			g.streaming()
			g.exec(insert)
			g.expect(0, "", "wait")
			g.requireIDs("2 4")
		})
	}
}
