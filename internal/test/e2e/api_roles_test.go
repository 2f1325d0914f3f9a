package e2e

// This file tests what default privileges give to other roles, above all to those of an HTTP API.

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/ops"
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

// listOpenRelations returns the relations in public on which a role has a privilege.
func (b *bundle) listOpenRelations(role string) string {
	b.Helper()
	return b.text(`select coalesce(string_agg(distinct relname, ' '), '') from pg_class, aclexplode(relacl)
		where relnamespace = 'public'::regnamespace and grantee = $1::text::regrole`, role)
}

func TestAPIRolesGetNothingByDefault(t *testing.T) {
	testenv.CI(t)
	b := setupHTTPAPI(t)
	b.exec(`alter default privileges in schema public grant all on sequences to anon; alter default privileges in schema public grant all on functions to anon`)
	b.exec(`create role reports; create role analyst login noinherit in role reports; alter role analyst set role reports;
		alter default privileges in schema public grant select on tables to reports`)
	said := b.runToEnd(0, "migrate", "--partitioned", "--grant-writer", "named")
	requireWords(t, said, "revoked the default privileges of role anon")
	b.exec(`select outbox_relay_add_partitions('events', 'month', 12)`)
	for _, role := range []string{"anon", "reader"} {
		if open := b.listOpenRelations(role); open != "" {
			t.Errorf("%s has privileges on %s", role, open)
		}
	}
	b.exec(`set role reports; select from events; reset role`)
	b.requireEmitters("Batch its_relay member named team")
	b.runToEnd(0, "doctor")
	b.requireWarnedRoles(`"Batch" team`)
	b.exec(`set role named; insert into events (aggregate_type, event_type, payload) values ('order', 'paid', '{}'); reset role`)
}

// The application may insert as one of the roles, so the upgrade leaves the outbox itself to the operator.
func TestUpgradeTakesDefaultPrivilegesFromAPIRoles(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	b := setupHTTPAPI(t)
	if code := testenv.StartBinary(t, testenv.ReleaseBinary(t, testenv.Commit120), b.with(), "migrate").Wait(time.Minute); code != 0 {
		t.Fatalf("the release's migrate ends with %d", code)
	}
	requireWords(t, b.runToEnd(0, "migrate"), "role anon may call outbox_emit")
	for role, want := range map[string]string{"anon": "events", "named": "events", "reader": ""} {
		if open := b.listOpenRelations(role); open != want {
			t.Errorf("%s has privileges on %q, want %q", role, open, want)
		}
	}

	b.exec(`grant select on events to reader; drop function outbox_retry_all`)
	b.runToEnd(0, "migrate", "--grant-writer", "named")
	if open := b.listOpenRelations("reader"); open != "events" {
		t.Errorf("after a new grant and a repair, reader has privileges on %q", open)
	}
	var diagnosis ops.Diagnosis
	b.runForJSON(1, &diagnosis, "doctor")
	check := diagnosis.Checks[slices.IndexFunc(diagnosis.Checks, func(c ops.Check) bool { return c.Name == "api_roles" })]
	b.exec(regexp.MustCompile("REVOKE [^`]*").FindString(check.Remedy))
	if open := b.listOpenRelations("anon"); open != "" {
		t.Errorf("after %s, anon has privileges on %s", check.Remedy, open)
	}
	b.requireEmitters("Batch its_relay member named team")
	b.runToEnd(0, "doctor")
	b.exec(`set role named; insert into events (aggregate_type, event_type, payload) values ('order', 'paid', '{}'); reset role`)
}

func TestRolesThatEmitByAccidentAreNamed(t *testing.T) {
	testenv.Full(t)
	b := setupHTTPAPI(t)
	requireWords(t, b.runToEnd(0, "migrate"), "role team may")
	b.runToEnd(0, "migrate", "--grant-writer", "named")
	b.requireEmitters("Batch its_relay member named team")
	b.requireWarnedRoles(`"Batch" team`)

	b.exec(`create role revoked; create role by_column; create role hidden; create role admitted;
		grant execute on function outbox_emit(text, text, bytea, text, jsonb) to revoked, by_column, hidden, admitted;
		grant insert (aggregate_type, event_type, payload) on events to by_column; grant insert on events to hidden, admitted`)
	b.requireWarnedRoles("revoked")
	b.exec(`alter table events enable row level security; create policy admit on events for insert to admitted with check (true)`)
	b.requireWarnedRoles("hidden")
}
