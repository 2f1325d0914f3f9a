package chaos

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	pg "outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// shape is an application's own outbox table, which the relay uses as it is.
type shape struct {
	name      string
	columns   string // those that differ between shapes
	marker    marker
	variables map[string]string
}

// marker is SQL for the columns that show whether a row is published.
type marker struct {
	state               string // of a row, in the relay's words
	isPending           string // the condition of an index
	setPending, setDone string // assignments
}

var builtInMarker = marker{"status", "status = 'pending'", "status = 'pending', published_at = null", "status = 'published', published_at = now()"}

func (p plan) marker() marker {
	if p.shape == nil {
		return builtInMarker
	}
	return p.shape.marker
}

// dueTime returns SQL for a row's due time.
func (p plan) dueTime() string {
	if p.due {
		return "due_at"
	}
	return "null::timestamptz"
}

var shapes = []*shape{{
	name: "uuids and an enum",
	columns: `id uuid primary key default gen_random_uuid(), stage public.stage not null default 'waiting',
		created_on bigint default extract(epoch from clock_timestamp()) * 1e6`,
	marker: marker{`case stage when 'waiting' then 'pending' when 'done' then 'published' else 'failed' end`,
		"stage = 'waiting'", "stage = 'waiting', published_at = null", "stage = 'done', published_at = now()"},
	variables: map[string]string{"OUTBOX_COLUMN_STATUS": "stage", "OUTBOX_STATUS_PENDING": "waiting",
		"OUTBOX_STATUS_PUBLISHED": "done", "OUTBOX_STATUS_FAILED": "dead", "OUTBOX_COLUMN_CREATED_AT": "created_on"},
}, {
	name:    "integers and a time",
	columns: `id bigint primary key default nextval('public.event_ids')`,
	marker: marker{`case when published_at is null then 'pending' else 'published' end`,
		"published_at is null", "published_at = null", "published_at = now()"},
}}

// mapping returns the variables that describe the tables.
func (p plan) mapping() map[string]string {
	env := map[string]string{}
	if p.rows {
		env["OUTBOX_FOLLOW"] = "rows"
	}
	if p.due {
		env["OUTBOX_COLUMN_DUE_AT"] = "due_at"
	}
	if p.shape == nil {
		return env
	}
	env["OUTBOX_TABLE_LAYOUT"] = "as-is"
	for _, column := range []string{"aggregate_type", "aggregate_id", "event_type", "payload", "headers", "published_at"} {
		env["OUTBOX_COLUMN_"+strings.ToUpper(column)] = column
	}
	maps.Copy(env, p.shape.variables)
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
	s.exec(`create type public.stage as enum ('waiting', 'postponed', 'done', 'dead'); create sequence public.event_ids;
		alter database ` + pg.Quote(ask[string](s, `select current_database()`)) + ` set search_path = public, outbox_relay`)
	s.hangUp()
}

// addOwnTable creates the schema's table as an application would, and runs migrate.
func (s *season) addOwnTable(schema string) {
	s.Helper()
	create := `create table if not exists ` + schema + `.events (` + s.shape.columns + `, aggregate_type text not null,
		aggregate_id text, event_type text not null, payload jsonb, headers jsonb, published_at timestamptz, never_set_at timestamptz)`
	if s.partitioned {
		create += ` partition by hash (id)`
		for i := range partitions {
			create += fmt.Sprintf(`; create table if not exists %[1]s.events_%[2]d partition of %[1]s.events for values with (modulus %[3]d, remainder %[2]d)`, schema, i, partitions)
		}
	}
	s.exec(create)
	s.runMigrate(schema)
}

// partitions is how many a partitioned table has.
const partitions = 3

// runMigrate gives the schema's table the plan's due column, and runs migrate. Only a table with that column has an index for the sweep.
func (s *season) runMigrate(schema string) {
	s.Helper()
	if s.due {
		s.exec(`alter table ` + schema + `.events add column if not exists due_at timestamptz;
			create index if not exists events_due on ` + schema + `.events (due_at) where ` + s.marker().isPending)
	}
	args := []string{"migrate"}
	if s.seasoned {
		args = append(args, "--grant-relay", testenv.RelayName)
	}
	s.runAsOwner(slices.Compact([]string{"public.events", schema + ".events"}), args...)
}

// startAsOwner starts a command on the season's tables, past the proxies.
func (s *season) startAsOwner(tables []string, args ...string) *testenv.Process {
	s.Helper()
	env := s.mapping()
	env["OUTBOX_POSTGRES_URL"] = s.database.url
	env["OUTBOX_SLOT"] = testenv.SlotName(s, s.database.url)
	env["OUTBOX_TABLE"] = strings.Join(tables, ",")
	env["OUTBOX_AFTER_PUBLISH"] = s.after
	return testenv.StartProgram(s.T, s.relay.program, env, args...)
}

// runAsOwner requires such a command to succeed.
func (s *season) runAsOwner(tables []string, args ...string) {
	s.Helper()
	command := s.startAsOwner(tables, args...)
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
