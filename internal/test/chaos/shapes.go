package chaos

import (
	"maps"
	"slices"
	"strings"

	pg "outbox-relay/internal/postgres"
	"outbox-relay/internal/testenv"
)

// shape is an application's own outbox table, which the relay uses as it is.
type shape struct {
	name      string
	columns   string // those that differ between shapes
	state     string // SQL for a row's state, in the relay's words
	variables map[string]string
}

var shapes = []*shape{{
	name: "uuids and an enum",
	columns: `id uuid primary key default gen_random_uuid(), stage public.stage not null default 'waiting',
		created_on bigint default extract(epoch from clock_timestamp()) * 1e6`,
	state: `case stage when 'waiting' then 'pending' when 'done' then 'published' else 'failed' end`,
	variables: map[string]string{"OUTBOX_COLUMN_STATUS": "stage", "OUTBOX_STATUS_PENDING": "waiting",
		"OUTBOX_STATUS_PUBLISHED": "done", "OUTBOX_STATUS_FAILED": "dead", "OUTBOX_COLUMN_CREATED_AT": "created_on"},
}, {
	name:    "integers and a time",
	columns: `id bigint primary key default nextval('public.event_ids')`,
	state:   `case when published_at is null then 'pending' else 'published' end`,
}}

// mapping returns the variables that describe the table.
func (h *shape) mapping() map[string]string {
	env := map[string]string{"OUTBOX_TABLE_LAYOUT": "as-is"}
	for _, column := range []string{"aggregate_type", "aggregate_id", "event_type", "payload", "headers", "published_at"} {
		env["OUTBOX_COLUMN_"+strings.ToUpper(column)] = column
	}
	maps.Copy(env, h.variables)
	return env
}

// openOwnDatabase creates a database that has what the shapes share, and no outbox yet.
func (s *season) openOwnDatabase() {
	s.Helper()
	open := testenv.Database
	if s.seasoned {
		open = testenv.InhabitedDatabase
	}
	s.database.url = open(s.T, s.database.cluster)
	s.exec(`create type public.stage as enum ('waiting', 'done', 'dead'); create sequence public.event_ids;
		alter database ` + pg.Quote(ask[string](s, `select current_database()`)) + ` set search_path = public, outbox_relay`)
	s.hangUp()
}

// addOwnTable creates the schema's table as an application would, and runs migrate.
func (s *season) addOwnTable(schema string) {
	s.Helper()
	s.exec(`create table if not exists ` + schema + `.events (` + s.shape.columns + `, aggregate_type text not null,
		aggregate_id text, event_type text not null, payload jsonb, headers jsonb, published_at timestamptz)`)
	args := []string{"migrate"}
	if s.seasoned {
		args = append(args, "--grant-relay", testenv.RelayName)
	}
	s.runAsOwner(slices.Compact([]string{"public.events", schema + ".events"}), args...)
}

// runAsOwner runs a command on tables of the season's shape, past the proxies.
func (s *season) runAsOwner(tables []string, args ...string) {
	s.Helper()
	env := s.shape.mapping()
	env["OUTBOX_POSTGRES_URL"], env["OUTBOX_SLOT"] = s.database.url, testenv.SlotName(s, s.database.url)
	env["OUTBOX_TABLE"], env["OUTBOX_AFTER_PUBLISH"] = strings.Join(tables, ","), s.after
	command := testenv.StartProgram(s.T, s.relay.program, env, args...)
	if code := command.Wait(recovery); code != 0 {
		s.Fatalf("outbox-relay %s: exit code %d: %s", args[0], code, command.Logs())
	}
}

// failedRows returns the condition for the rows of the first table that were parked in this season.
func (p plan) failedRows() string {
	if p.shape == nil {
		return `status = 'failed' and ` + notHistory
	}
	return `id::text in (select f.id from outbox_relay_failures f where f.status = 'failed')`
}
