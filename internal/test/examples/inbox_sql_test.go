package examples

// This file tests how the inbox's SQL is installed and upgraded, and the functions that the libraries don't call.

import (
	"encoding/json"
	"fmt"
	"net/url"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/test/testenv"
)

func (s *shop) claim(function, headers string) (isNew bool) {
	s.Helper()
	s.must(s.sql.QueryRow(s.Context(), `select `+function+`('email', $1)`, []byte(headers)).Scan(&isNew))
	return isNew
}

func (s *shop) setInboxVersion(version int) {
	s.Helper()
	s.exec(fmt.Sprintf(`create or replace function inbox_version() returns int language sql as 'select %d'`, version))
}

func TestInboxSQLInstalls(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, check := range map[string]func(*shop){
		"several at once": func(s *shop) {
			var installers errgroup.Group
			sql := s.readExample("../inbox/inbox.sql")
			for range 4 {
				conn := s.connect()
				installers.Go(func() error {
					_, err := conn.Exec(s.Context(), sql)
					return err
				})
			}
			s.must(installers.Wait())
			s.require(2, `select inbox_version()`)
		},
		"again, while a consumer holds its locks": func(s *shop) {
			s.installInbox()
			_, err := s.connect().Exec(s.Context(), `begin; select inbox_claim('email', 'ce-id: 1'); lock table inbox, dead_letters, inbox_leases`)
			s.must(err)
			s.exec(`set lock_timeout = '1s'; set default_transaction_read_only = on`)
			s.installInbox()
		},
		"over a newer version": func(s *shop) {
			s.installInbox()
			s.setInboxVersion(3)
			s.installInbox()
			s.require(3, `select inbox_version()`)
		},
		"beside tables that come later in the path": func(s *shop) {
			s.installInbox()
			s.claim("inbox_claim", "ce-id: 1")
			s.exec(`drop function inbox_version; create schema app; set search_path = app, public`)
			s.installInbox()
			s.require(1, `select count(*) from inbox where current_setting('search_path') = 'app, public'`)
		},
		"in a schema that is renamed": func(s *shop) {
			s.exec(`set inbox.schema = 'The "inbox"'`)
			s.installInbox()
			s.claim(`"The ""inbox""".inbox_claim`, "ce-id: 1")
			s.exec(`alter schema "The ""inbox""" rename to consumers; set inbox.schema = consumers`)
			s.installInbox()
			if s.claim("consumers.inbox_claim", "ce-id: 1") {
				s.Error("the inbox has forgotten an event")
			}
			s.require(0, `select count(*) from pg_class where relnamespace = 'public'::regnamespace`)
		},
		"not over the application's table of that name": func(s *shop) {
			s.exec(`create table inbox (sender text)`)
			if _, err := s.sql.Exec(s.Context(), s.readExample("../inbox/inbox.sql")); err == nil || !strings.Contains(err.Error(), "a schema of its own") {
				s.Errorf("got %v", err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			check(setupWithoutOutbox(t))
		})
	}
}

// Migration tools take these for parameters, even in a comment.
func TestInboxSQLHasNoPlaceholders(t *testing.T) {
	t.Parallel()
	if found := regexp.MustCompile(`[^:\w]:\w+|[%?@]|\$\d`).FindAllString((&shop{TB: t}).readExample("../inbox/inbox.sql"), -1); found != nil {
		t.Errorf("inbox.sql has %q", found)
	}
}

func TestInboxSQLSavesHeadersAsJSON(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setupNoStream(t) // its database has an unusual syntax of strings
	want := nats.Header{"ce-id": {"1"}, "Twice": {"b", "a"}, `odd"name`: {"\\000 \\\\ \"q\" \t\x00\x1f: é €", ""}}
	var lines string
	for name, values := range want {
		for _, value := range values {
			lines += name + ": " + value + "\n"
		}
	}
	s.exec(`select inbox_dead_letter('email', 'events.a.b', $1, null, $2)`, []byte(lines), []byte("\x00\xff"))
	var saved []byte
	s.must(s.sql.QueryRow(t.Context(), `select header from dead_letters where event_id = '1'`).Scan(&saved))
	var got nats.Header
	if err := json.Unmarshal(saved, &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("the dead letter has %s: %v", saved, err)
	}
}

func TestInboxSQLPrunesInBoundedSteps(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setupWithoutOutbox(t)
	s.installInbox()
	s.exec(`select inbox_dead_letter('email', '', 'ce-id: dead', '', 'error'); update inbox set handled_at = now() - interval '1 year';
		insert into inbox (consumer, event_id, handled_at) select 'email', n, now() - n * interval '1 minute' + interval '30 s' from generate_series(1, 50000) as n;
		analyze inbox`)
	if _, err := s.sql.Exec(t.Context(), `select inbox_prune('-1 days')`); err == nil {
		t.Error("a negative age is accepted")
	}
	s.exec(`begin`)
	const countReads = `select seq_tup_read + idx_tup_fetch from pg_stat_xact_user_tables where relname = 'inbox'`
	before := s.count(countReads)
	s.require(100, `select inbox_prune('1000 minutes', 100)`)
	if read := s.count(countReads) - before; read < 100 || read > 500 {
		t.Errorf("a step of 100 rows reads %d rows", read)
	}
	s.exec(`commit`)
	for s.count(`select inbox_prune('1000 minutes')`) > 0 {
	}
	s.require(1001, `select count(*) from inbox`)
	s.require(1, `select count(*) from inbox where event_id = 'dead'`)
}

// The keys of dead letters stay, and are the oldest. A round must step over them only once.
func TestInboxSQLPrunesBesideManyDeadLetters(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setupWithoutOutbox(t)
	s.installInbox()
	s.exec(`insert into inbox (consumer, event_id, handled_at) select 'email', n, now() - interval '1 year' + n * interval '1 s' from generate_series(1, 20000) as n;
		insert into dead_letters (consumer, source, event_id, version, subject, header, payload, error)
			select 'email', '', n, '', '', '', '', '' from generate_series(1, 10000) as n;
		analyze; select inbox_prune('1 day', 100)`)
	s.exec(`begin`)
	const countReads = `select sum(seq_tup_read + idx_tup_fetch) from pg_stat_xact_user_tables where relname in ('inbox', 'dead_letters')`
	before := s.count(countReads)
	s.require(100, `select inbox_prune('1 day', 100)`)
	if read := s.count(countReads) - before; read > 500 {
		t.Errorf("a later step of 100 rows reads %d rows", read)
	}
	s.exec(`commit; delete from dead_letters where event_id = '1'`)
	for s.count(`select inbox_prune('1 day')`) > 0 {
	}
	s.require(9999, `select count(*) from inbox`)
}

func checkVersionsOfSQL(l *inboxLab) {
	l.sendOrder("Ada")
	requireAdvice := func(p *testenv.Process, fault string) {
		l.Helper()
		if p.Wait(patience) == 0 || !strings.Contains(p.Logs(), fault) || !strings.Contains(p.Logs(), "inbox.sql") {
			l.Errorf("the consumer doesn't fail with %q and its remedy:\n%s", fault, p.Logs())
		}
	}
	requireAdvice(l.startProgram(l.recorder, map[string]string{"SCHEMA": "missing"}), "is not installed")
	l.setInboxVersion(1)
	requireAdvice(l.startProgram(l.recorder, nil), "has version 1")

	l.setInboxVersion(3)
	p := l.startProgram(l.recorder, nil)
	l.awaitIdle("recorder")
	l.exec(`drop function inbox_version, inbox_claim_messages`)
	l.sendOrder("Ben")
	requireAdvice(p, "is not installed")
	l.require(0, `select count(*) from dead_letters`)
	l.installInbox()
	l.startProgram(l.recorder, nil)
	l.awaitCount(2, `select count(*) from effects`)
}

// The role and the NATS user have only what docs/privileges.md lists, and the inbox has a schema of its own.
func checkLeastPrivileges(l *inboxLab) {
	role := pgx.Identifier{l.sql.Config().Database + "_consumer"}.Sanitize()
	l.exec(`drop table inbox, dead_letters, inbox_leases; set inbox.schema = consumers`)
	l.installInbox()
	l.exec(`create role ` + role + ` login; grant insert on effects to ` + role + `; grant usage on effects_number_seq to ` + role)
	defer func() { l.exec(`drop owned by ` + role + `; drop role ` + role) }()
	grants := manualSQL(l, "privileges.md", "## A consumer")[0]
	l.exec(strings.NewReplacer("SCHEMA public", "SCHEMA consumers", "TO email", "TO "+role).Replace(`set search_path = consumers, public;` + grants))

	page := l.readExample("../docs/privileges.md")
	permissions := regexp.MustCompile("(?s)```text\n(publish:.*?)```").FindStringSubmatch(page)[1]
	config := filepath.Join(l.TempDir(), "nats.conf")
	l.writeFile(config, `authorization { users: [{user: test}, {user: consumer, password: "s/cret", permissions: {`+"\n"+strings.ReplaceAll(permissions, "email", "recorder")+`}}] }`)
	parsed, err := server.ProcessConfigFile(config)
	l.must(err)
	l.nats.RestartWith(func(o *server.Options) {
		o.Users = parsed.Users
		o.NoAuthUser = "test"
	})
	l.awaitStream()

	database, err := url.Parse(l.url)
	l.must(err)
	database.User = url.User(l.sql.Config().Database + "_consumer")
	env := map[string]string{"SCHEMA": "consumers", "DATABASE_URL": database.String(), "NATS_URL": strings.Replace(l.nats.URL(), "//", "//consumer:s%2Fcret@", 1)}
	l.sendOrder("Ada")
	l.send(nats.Header{"ce-id": {"retried"}}, "{")
	l.send(nats.Header{"ce-id": {"replayed"}}, "{")
	l.send(nats.Header{"ce-id": {"replayed"}, "Outbox-Replay": {"fix"}}, "{}")
	l.sendHistory(1, "A B1 A2", true)
	for start := range 2 { // the second start updates the durable consumer
		p := l.startProgram(l.recorder, env)
		l.awaitIdle("recorder")
		l.awaitCount(5+start, `select count(*) from effects`)
		l.stop(p)
		if denial := regexp.MustCompile(`(?i)permission|ack was lost`).FindString(p.Logs()); denial != "" {
			l.Errorf("the consumer reports %q", denial)
		}
		l.exec(`update dead_letters set retry = true, payload = '{}'`)
	}
}

// A role of 1.1.0's inbox has no grant on the table of leases, which is new.
func TestInboxSQLKeepsTheRolesOfAnExistingInbox(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	l := &inboxLab{shop: setupWithoutOutbox(t)}
	l.restoreReleasedTables()
	role := pgx.Identifier{l.sql.Config().Database + "_consumer"}.Sanitize()
	l.exec(`create role ` + role + `; grant usage on schema public to ` + role + `; grant select, insert, update on inbox, dead_letters to ` + role)
	defer func() { l.exec(`reset role; drop owned by ` + role + `; drop role ` + role) }()
	l.installInbox()
	l.exec(`set role ` + role)
	l.installInbox() // as at each start of a consumer
	l.require(1, `select inbox_lease('EVENTS/email', 'process', 1000)::int`)
}

// This program follows the steps that the manual of 1.2.0 has for any other language.
func TestConsumerWithOnlyTheInboxSQL(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setupWithoutOutbox(t)
	s.createStream(jetstream.LimitsPolicy)
	s.installInbox()
	dist := compileTypeScript(t, filepath.Join(testenv.ReleaseSource(t, testenv.Commit120), "examples"), "node")
	program := []string{testenv.Program(t, "node"), filepath.Join(dist, "sql-only.js")}
	for _, id := range []string{"1", "2", "1", "", "3"} {
		s.send(nats.Header{"ce-id": {id}}, id)
	}
	s.send(nats.Header{"ce-id": {"malformed"}}, "{")
	s.send(nats.Header{"Nats-Msg-Id": {"2:fix"}, "Outbox-Replay": {"fix"}}, "2")
	replicas := []*testenv.Process{s.startProgram(program, nil), s.startProgram(program, nil)}
	testenv.Eventually(t, "a failed attempt", func() bool { return strings.Contains(replicas[0].Logs()+replicas[1].Logs(), "not handled yet") })
	s.exec(`create table archive (payload jsonb, number bigserial)`)
	s.awaitIdle("archive")
	s.require(123, `select string_agg(payload::text, '' order by number)::int from archive`)
	s.require(2, `select count(*) from dead_letters`)
}

// As on Supabase, default privileges give new tables to a role that no login role inherits.
func TestInboxSQLGivesAPIRolesNothing(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	l := &inboxLab{shop: setupWithoutOutbox(t)}
	name := l.sql.Config().Database
	anon := pgx.Identifier{name + "_anon"}.Sanitize()
	service := pgx.Identifier{name + "_service"}.Sanitize()
	both := anon + `, ` + service
	l.exec(`create role ` + anon + `; create role ` + service + ` login;
		alter default privileges grant all on tables to ` + both + `; alter default privileges grant all on sequences to ` + both)
	defer func() { l.exec(`drop owned by ` + both + `; drop role ` + both) }()
	const countOpen = `select count(distinct oid) from pg_class, aclexplode(relacl) where grantee = $1::text::regrole`
	l.installInbox()
	l.require(0, countOpen, anon)
	l.require(10, countOpen+` and relkind = 'r'`, service)

	l.exec(`grant all on inbox to ` + anon) // as an earlier release has left it
	l.installInbox()
	l.require(0, countOpen, anon)
}
