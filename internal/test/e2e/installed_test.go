package e2e

import (
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgerrcode"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// setupHTTPAPI returns an unmigrated database whose new tables go to several roles by default.
func setupHTTPAPI(t *testing.T) *bundle {
	t.Helper()
	t.Parallel()
	cluster := testenv.OwnPostgres(t, nil) // roles belong to the cluster
	b := setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})
	b.exec(`create role anon; create role authenticator login noinherit in role anon; create role named;
		create role "Batch" login; create role team; create role member login in role team; create role reader;
		create role its_relay login replication;
		alter default privileges in schema public grant all on tables to anon, named, "Batch", team, its_relay;
		alter default privileges in schema public grant select on tables to reader`)
	return b
}

func (b *bundle) requireEmitters(want string) {
	b.Helper()
	got := b.text(`select string_agg(rolname, ' ' order by rolname) from pg_roles
		where not rolsuper and has_function_privilege(oid, 'outbox_emit(text, text, bytea, text, jsonb)', 'execute')`)
	if got != want {
		b.Errorf("these may emit: %s; want %s", got, want)
	}
}

// requireWarnedRoles checks which roles doctor names. It follows the remedy, after which doctor must name none.
func (b *bundle) requireWarnedRoles(want string) {
	b.Helper()
	check := b.findCheck("other_roles")
	var named []string
	for _, match := range regexp.MustCompile(`role (\S+) may`).FindAllStringSubmatch(check.Found, -1) {
		named = append(named, match[1])
	}
	if strings.Join(named, " ") != want || check.State != "warning" || check.SQL != "" {
		b.Fatalf("got %+v, want a warning of %s", check, want)
	}
	b.exec(regexp.MustCompile(`REVOKE .*`).FindString(check.Remedy))
	if check := b.findCheck("other_roles"); check.State != "ok" {
		b.Errorf("after the remedy: %+v", check)
	}
}

func TestEmitIsWithheldFromRolesWithDefaultPrivileges(t *testing.T) {
	testenv.CI(t)
	b := setupHTTPAPI(t)
	said := b.runToEnd(0, "migrate", "--grant-writer", "named")
	requireWords(t, said, "role anon may write the relay's tables", "GRANT EXECUTE ON FUNCTION public.outbox_emit(text,text,bytea,text,jsonb) TO anon")
	if strings.Contains(said, "role named") {
		t.Errorf("migrate warns of its writer:\n%s", said)
	}
	b.requireEmitters("Batch its_relay member named team")
	b.exec(`alter default privileges in schema public revoke all on tables from anon`) // its grants stay
	b.requireWarnedRoles(`"Batch" anon team`)
	b.requireEmitters("its_relay named")
}

func TestRolesThatEmitByAccidentAreNamed(t *testing.T) {
	testenv.Full(t)
	b := setupHTTPAPI(t)
	requireWords(t, b.runToEnd(0, "migrate"), "role anon may call outbox_emit")
	b.runToEnd(0, "migrate", "--grant-writer", "named")
	b.requireEmitters("Batch anon its_relay member named team") // grants that exist stay
	b.requireWarnedRoles(`"Batch" anon team`)

	b.exec(`create role revoked; create role by_column; create role hidden; create role admitted;
		grant execute on function outbox_emit(text, text, bytea, text, jsonb) to revoked, by_column, hidden, admitted;
		grant insert (aggregate_type, event_type, payload) on events to by_column; grant insert on events to hidden, admitted`)
	b.requireWarnedRoles("revoked")
	b.exec(`alter table events enable row level security; create policy admit on events for insert to admitted with check (true)`)
	b.requireWarnedRoles("hidden")
}

// Some ORMs name every column of their model, with DEFAULT.
func TestWriterMayNameTheTriggersColumns(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, flag := range []string{"--partitioned=false", "--partitioned=true"} {
		b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
		b.exec(`create role ` + b.slot())
		b.runToEnd(0, "migrate", flag, "--grant-writer", b.slot())
		b.grant()
		for _, writer := range []string{b.slot(), "outbox_writer"} {
			b.exec(`set role ` + writer)
			b.exec(`insert into events (aggregate_type, event_type, payload,
					id, version, status, published_at, failed_at, failed_reasons, failed_attempts, retried_at, retried_attempts)
				values ('a', 'b', '1', 'mine', default, 'pending', default, default, default, default, default, default)`)
			// The time chooses a row's partition, so the trigger can't overwrite it there.
			_, err := b.sql.Exec(t.Context(), `insert into events (aggregate_type, event_type, payload, created_at) values ('a', 'b', '1', '2000-01-01')`)
			if postgres.HasCode(err, pgerrcode.InsufficientPrivilege) != (flag == "--partitioned=true") {
				t.Errorf("%s: %s names created_at: %v", flag, writer, err)
			}
			b.exec(`reset role`)
		}
		if n := b.count(`select count(*) from events where id = 'mine' or status <> 'pending' or created_at < '2001-01-01'`); n > 0 {
			t.Errorf("%s: %d rows have the writer's values", flag, n)
		}
	}
}

func TestEmittedPayloadsAreLabelledByContent(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	b.streaming()
	var ids, want []string
	for arguments, label := range map[string]string{
		`'{"n": 1}'`:        "application/json",
		`'[1]'::bytea`:      "application/json",
		`e'größe\twords\n'`: "text/plain;charset=utf-8",
		`''`:                "text/plain;charset=utf-8",
		`'\x0801'::bytea`:   "application/octet-stream",
		`'\x22ff22'::bytea`: "application/octet-stream",
		`'a,b', headers => '{"content-type": "text/csv"}'`: "text/csv",
	} {
		ids = append(ids, b.text(`select outbox_emit('order', 'placed', `+arguments+`)`))
		want = append(want, label)
	}
	for i, m := range b.requireStream(ids) {
		if got := m.Header.Get("content-type"); got != want[i] {
			t.Errorf("%q is labelled %s, want %s", m.Data, got, want[i])
		}
	}
}

func TestIndexOfPartitionedTableComesWithAWarning(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const warning = "inserts wait"
	g := setupGuest(t, `create table box (id bigserial, payload jsonb not null, created_at timestamptz not null, published_at timestamptz)
			partition by range (created_at);
		create table box_rest partition of box default`, "COLUMN_ID=id", "COLUMN_PUBLISHED_AT=published_at", "FOLLOW=rows")
	g.expect(1, warning, "migrate", g.asOwner())
	g.exec(`alter table box add primary key (id, created_at)`)
	g.expect(0, warning, "init --yes", g.asOwner())
	g.migrate()
	requireWords(t, g.findCheck("sweep").Remedy, warning)
}

// Once statistics say that the table is empty, Postgres takes any index that has the id, even as its last key.
func TestAdvisedIndexServesNoLookupByID(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const events = 5000
	m := setupMetered(t, startMeteredPostgres(t), `create table box (id uuid primary key default gen_random_uuid(), payload jsonb, due timestamptz)`,
		"FOLLOW=rows", "AFTER_PUBLISH=delete", "BACKFILL=true", "COLUMN_DUE_AT=due")
	m.migrate()
	m.exec(m.findCheck("sweep").SQL)
	m.streaming()
	publish := func() {
		m.exec(`insert into box (payload, due) select '1', now() - n * interval '1 ms' from generate_series(1, $1) n`, events)
		m.awaitRows(0, "box")
	}
	publish()
	m.exec(`analyze box`)
	if c := m.measure(perEvent, publish); c.buffers > 20*events {
		t.Errorf("%d buffers for each event:\n%s", c.buffers/events, c.statements)
	}
	m.requirePassedCheck("indexes", "")
	m.exec(`create index advised_earlier on box (due, id)`)
	if check := m.findCheck("indexes"); check.State != "warning" || !strings.Contains(check.Found, "advised_earlier") {
		t.Errorf("got %+v", check)
	}
}
