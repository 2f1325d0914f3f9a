package migrations_test

import (
	"testing"

	"outbox-relay/internal/test/testenv"
	. "outbox-relay/migrations" // testenv imports it
)

// From Postgres 16 on, a role is a member of each role that it creates.
func TestCreatedRoleIsNotTrusted(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	config := parse(t, testenv.OwnPostgres(t, nil).URL("postgres"))
	conn := connect(t, config)
	execute(t, conn, `create role admin login createrole; alter database postgres owner to admin;
		set role admin; create role analyst; grant create on schema public to analyst;
		set role analyst; create table notes (); create function encode(text, int) returns text language sql as 'select null::text'; set role admin`)
	config.User = "admin"
	target := Target{Schema: "public", Table: "events", Publication: "outbox_relay"}
	requireError(t, Up(t.Context(), config, target, quiet()), "role analyst owns ROUTINE public.encode", "GRANT analyst TO admin")

	execute(t, conn, `grant analyst to admin`)
	up(t, config, target)
	execute(t, conn, `drop function encode(text, int); revoke analyst from admin`)
	up(t, config, target)
}
