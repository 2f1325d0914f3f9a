package detect

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// script has variables without their prefix, and takes safe answers only.
type script map[string]string

func (s script) Given(variable string) string { return s[strings.TrimPrefix(variable, "OUTBOX_")] }

func (script) Ask(q Question) string { return q.Safe }

const trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"

var shapes = []struct {
	name, sql string
	zone      string // of the database
	given     script
	want      string // the variables without OUTBOX_ and COLUMN_, or those of the open questions
	warning   string // parts of the warnings and of the lines for columns and pending rows, with | between them
}{
	{name: "status by its values",
		sql: `create table mail_outbox (no serial primary key, kind text, body jsonb, state text, inserted_on timestamp);
			insert into mail_outbox (state) values ('New'), ('Sent'), ('Error'), ('Sending')`,
		want:    "TABLE=public.mail_outbox ID=no STATUS=state STATUS_PENDING=New STATUS_PUBLISHED=Sent STATUS_FAILED=Error EVENT_TYPE=kind CREATED_AT=inserted_on PAYLOAD=body SUBJECT=events.{event_type>} FOLLOW=rows",
		warning: `"Sending" (rows: 1)`},
	{name: "empty table with an enum",
		sql: `create type phase as enum ('WAITING', 'DISPATCHED');
			create table "Outbox" ("Key" uuid primary key, "Data" bytea, "Status" phase, "DispatchedUtc" timestamptz, "NotBefore" timestamptz)`,
		want: `TABLE=public."Outbox" ID="Key" PUBLISHED_AT="DispatchedUtc" STATUS="Status" STATUS_PENDING=WAITING STATUS_PUBLISHED=DISPATCHED PAYLOAD="Data" FOLLOW=rows DUE_AT="NotBefore"`},
	{name: "default that sounds done",
		sql:  `create table outbox (id int primary key, payload json, status text default 'emitted' check (status in ('emitted', 'handled')))`,
		want: "TABLE=public.outbox ID=id STATUS=status STATUS_PENDING=emitted STATUS_PUBLISHED=handled PAYLOAD=payload FOLLOW=rows"},
	{name: "inverted flag, and no payload",
		sql:  `create table outbox (id int primary key, sku text, unsent boolean, last_error text, locked_by text)`,
		want: "TABLE=public.outbox ID=id STATUS=unsent STATUS_PENDING=true STATUS_PUBLISHED=false PAYLOAD_COLUMNS=id,sku FOLLOW=rows"},
	{name: "partial index on a time of unknown meaning",
		sql: `create table outbox (nr int primary key, inhalt jsonb, geprueft timestamptz, versandt timestamptz);
			create index on outbox (nr) where versandt is null`,
		want: "asks OUTBOX_COLUMN_PUBLISHED_AT"},
	{name: "two times that sound done",
		sql:  `create table outbox (id int primary key, payload json, sent_at timestamp, acked_at timestamp); create index on outbox (id) where acked_at is null`,
		want: "asks OUTBOX_COLUMN_PUBLISHED_AT"},
	{name: "placeholder as the default, and rows that were given up",
		sql:     `create table outbox (id int primary key, payload json, sent_at timestamptz not null default '-infinity', discarded_at timestamp)`,
		want:    "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows",
		warning: "ignores discarded_at"},
	{name: "placeholder in the rows",
		sql:  `create table outbox (id int primary key, payload json, sent_at bigint not null); insert into outbox values (1, '{}', 0), (2, '{}', 1700000000)`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows"},
	{name: "time that every row has",
		sql:     `create table outbox (id int primary key, payload json, sent_at timestamp); insert into outbox values (1, '{}', now())`,
		want:    "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows",
		warning: "sets it at insert"},
	{name: "integer states",
		sql:  `create table outbox (id int primary key, payload json, state int); insert into outbox values (1, '{}', 10), (2, '{}', 20)`,
		want: "asks OUTBOX_STATUS_PENDING OUTBOX_STATUS_PUBLISHED"},
	{name: "integer states that are given",
		sql:   `create table outbox (id int primary key, payload json, state int)`,
		given: script{"STATUS_PENDING": "10", "STATUS_PUBLISHED": "20"},
		want:  "TABLE=public.outbox ID=id STATUS=state STATUS_PENDING=10 STATUS_PUBLISHED=20 PAYLOAD=payload FOLLOW=rows"},
	{name: "integer states that a time explains",
		sql: `create table outbox (id int primary key, payload json, state int default 10, sent_at timestamp);
			insert into outbox values (1, '{}', 10, null), (2, '{}', 20, now())`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at STATUS=state STATUS_PENDING=10 STATUS_PUBLISHED=20 PAYLOAD=payload FOLLOW=rows"},
	{name: "status that the poller ignores",
		sql: `create table outbox (id int primary key, payload json, status text check (status in ('pending', 'sent')), sent_at timestamp);
			insert into outbox values (1, '{}', 'pending', now())`,
		want: "asks OUTBOX_STATUS_PENDING"},
	{name: "unexplained flag",
		sql:  `create table outbox (id int primary key, payload json, erledigt boolean)`,
		want: "asks OUTBOX_COLUMN_STATUS"},
	{name: "no marker, and a composite key",
		sql:     `create table outbox (tenant int, n bigserial, topic text, payload json, primary key (tenant, n))`,
		want:    "TABLE=public.outbox ID=n PAYLOAD=payload SUBJECT=events.{topic>} AFTER_PUBLISH=keep BACKFILL=false HEADER_COLUMNS=tenant",
		warning: "publishes no old rows"},
	{name: "due time among other times",
		sql: `create table outbox (id int primary key, payload json, available_at timestamptz not null, next_retry_at timestamptz, expires_at timestamptz,
			stamped timestamptz not null, sent_at timestamptz)`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at CREATED_AT=stamped PAYLOAD=payload FOLLOW=rows DUE_AT=available_at"},
	{name: "next attempt without a time zone",
		sql:     `create table outbox (id int primary key, payload json, "nextAttemptAt" timestamp not null, sent_at timestamptz)`,
		want:    `TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows DUE_AT="nextAttemptAt"`,
		warning: "read as UTC"},
	{name: "columns that are no due times",
		sql: `create table outbox (id int primary key, payload json, sent_at timestamptz, created_at timestamptz, expires_at timestamptz, locked_until timestamptz,
			lease_until timestamptz, last_attempt_at timestamptz, attempt_at bigint, retried_at timestamptz, visible smallint, retry_after int);
			insert into outbox (id, retry_after) values (1, 30)`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at CREATED_AT=created_at PAYLOAD=payload FOLLOW=rows"},
	{name: "time that is left over, and no question for a marker with delete",
		sql:     `create table outbox (id int primary key, payload json, processable_after timestamptz)`,
		given:   script{"AFTER_PUBLISH": "delete", "BACKFILL": "true"},
		want:    "TABLE=public.outbox ID=id PAYLOAD=payload AFTER_PUBLISH=delete FOLLOW=rows DUE_AT= BACKFILL=true",
		warning: "processable_after. If that is a due time, name it in OUTBOX_COLUMN_DUE_AT|existing consumers will get nothing"},
	{name: "optional topic, and a column that cancels",
		sql:     `create table outbox (id int primary key, event_type text, topic text, payload json, sent_at timestamptz, cancelled_at timestamptz)`,
		want:    "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at EVENT_TYPE=event_type PAYLOAD=payload SUBJECT=events.{event_type>} FOLLOW=rows HEADER_COLUMNS=topic",
		warning: "after the first start too"},
	{name: "two due times",
		sql:  `create table outbox (id int primary key, payload json, sent_at timestamptz, available_at timestamptz, scheduled_at timestamptz)`,
		want: "asks OUTBOX_COLUMN_DUE_AT"},
	{name: "due time that is given",
		sql:   `create table outbox (id int primary key, payload json, sent_at timestamptz, termin timestamptz not null)`,
		given: script{"COLUMN_DUE_AT": "termin"},
		want:  "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows DUE_AT=termin"},
	{name: "due time, and inserts are given",
		sql:     `create table outbox (id int primary key, payload json, sent_at timestamptz, due_at timestamptz)`,
		given:   script{"FOLLOW": "inserts"},
		want:    "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=inserts",
		warning: "due_at looks like a due time"},
	{name: "due time, and rows are kept",
		sql:     `create table outbox (id int primary key, payload json, sent_at timestamptz, due_at timestamptz)`,
		given:   script{"AFTER_PUBLISH": "keep"},
		want:    "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload AFTER_PUBLISH=keep",
		warning: "due_at looks like a due time"},
	{name: "due time, and rows are deleted",
		sql:     `create table outbox (id int primary key, payload json, run_at bigint)`,
		given:   script{"AFTER_PUBLISH": "delete"},
		want:    "TABLE=public.outbox ID=id PAYLOAD=payload AFTER_PUBLISH=delete FOLLOW=rows DUE_AT=run_at BACKFILL=false",
		warning: "its first start stops"},
	{name: "composite key whose parts repeat",
		sql:  `create table outbox (tenant int, id int, payload json, primary key (tenant, id))`,
		want: "asks OUTBOX_COLUMN_ID"},
	{name: "topic with given subjects, and headers that would be parked",
		sql: `create table outbox (id int primary key, topic text, payload json, metadata json, sent_at timestamp);
			insert into outbox values (1, 'shop.paid', '{}', '{"user name": "x"}')`,
		given:   script{"STREAM_SUBJECTS": "shop.>"},
		want:    "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload SUBJECT={topic>} STREAM_SUBJECTS=shop.> FOLLOW=rows HEADER_COLUMNS=metadata",
		warning: "metadata: a header named metadata"},
	{name: "headers by name and by value, and columns that are not sent",
		sql: `create table outbox (id int primary key, payload json, sent_at timestamptz, "TenantKey" text, causation_id uuid, w3c text, bag bytea, "Schema Version" int,
				handler text, routing_note text, attempts int, locked_by text, expires_at timestamptz, colour text, twice int generated always as (id * 2) stored);
			insert into outbox (id, w3c, bag, routing_note) values (1, '` + trace + `', '{"traceparent": "` + trace + `"}', e'a\nb')`,
		want:    `TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows HEADER_COLUMNS="TenantKey",causation_id,w3c:traceparent,bag:*,"Schema Version":Schema_Version,handler`,
		warning: "whatever handler says|routing_note isn't sent|attempts: not sent: a poller's|neither obeys nor writes expires_at|handler,colour'|twice: not sent"},
	{name: "headers that are given",
		sql:   `create table outbox (id int primary key, payload json, sent_at timestamptz, tenant text, colour text)`,
		given: script{"HEADER_COLUMNS": "colour:c"},
		want:  "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows HEADER_COLUMNS=colour:c", warning: "colour: a header named c|tenant: not sent"},
	{name: "event id next to a serial",
		sql:  `create table outbox (n serial primary key, correlation_id uuid not null unique, kennung uuid not null unique, payload json, sent_at timestamptz)`,
		want: "TABLE=public.outbox ID=kennung ORDER=n PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows HEADER_COLUMNS=correlation_id"},
	{name: "sequence next to a uuid",
		sql:  `create table outbox (id uuid primary key, n bigint generated always as identity, payload json, sent_at timestamptz)`,
		want: "TABLE=public.outbox ID=id ORDER=n PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows"},
	{name: "time of unknown meaning that lies ahead",
		sql: `create table outbox (id int primary key, payload json, sent_at timestamptz, release_at timestamptz not null, state int);
			insert into outbox values (1, '{}', null, now() + '1 day')`,
		want: "asks OUTBOX_STATUS_PENDING OUTBOX_STATUS_PUBLISHED OUTBOX_COLUMN_DUE_AT"},
	{name: "times ahead that are never due",
		sql: `create table outbox (id int primary key, payload json, sent_at timestamptz, created_at timestamptz, expires_at timestamptz, lease_until timestamptz, last_attempt_at timestamptz);
			insert into outbox select 1, '{}', null, t, t + '1 day', t + '1 day', t + '1 day' from (values (now() + '1 hour')) v (t)`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at CREATED_AT=created_at PAYLOAD=payload FOLLOW=rows"},
	{name: "scheduled rows without a marker",
		sql:  `create table outbox (id int primary key, payload json, scheduled_at timestamptz); insert into outbox values (1, '{}', now() + '1 day')`,
		want: "asks OUTBOX_AFTER_PUBLISH"},
	{name: "local default", zone: "Asia/Tokyo",
		sql:  `create table outbox (id int primary key, payload json, sent_at timestamp, created_at timestamp(3) default current_timestamp(3))`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at TIME_ZONE=Asia/Tokyo CREATED_AT=created_at PAYLOAD=payload FOLLOW=rows"},
	{name: "default in UTC", zone: "Asia/Tokyo",
		sql:  `create table outbox (id int primary key, payload json, sent_at timestamp, created_at timestamp default (now() at time zone 'utc'))`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at CREATED_AT=created_at PAYLOAD=payload FOLLOW=rows"},
	{name: "local default that the application overrides", zone: "America/Chicago",
		sql: `create table outbox (id int primary key, payload json, sent_at timestamp, created_at timestamp default now());
			insert into outbox values (1, '{}', null, now() at time zone 'utc')`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at TIME_ZONE=UTC CREATED_AT=created_at PAYLOAD=payload FOLLOW=rows"},
	{name: "local times without a default", zone: "America/Chicago",
		sql: `create table outbox (id int primary key, payload json, sent_at timestamp, created_at timestamp, due date);
			insert into outbox values (1, '{}', null, now() at time zone 'America/Chicago')`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at TIME_ZONE=America/Chicago CREATED_AT=created_at PAYLOAD=payload FOLLOW=rows DUE_AT=due"},
	{name: "due time west of UTC, and nothing shows its zone", zone: "America/Chicago",
		sql:  `create table outbox (id int primary key, payload json, sent_at timestamp, available_at timestamp)`,
		want: "asks OUTBOX_TIME_ZONE"},
	{name: "serial that the application fills, and a due time in text",
		sql:  `create table outbox (id uuid primary key, version serial, payload json, sent_at timestamptz, send_after text)`,
		want: "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at PAYLOAD=payload FOLLOW=rows HEADER_COLUMNS=version", warning: "doesn't wait for the time in send_after"},
	{name: "cancelled rows, and a poller that deletes",
		sql:   `create table outbox (id int primary key, payload json, status text default 'new'); insert into outbox values (1, '{}', 'Cancelled'), (2, '{}', 'failed')`,
		given: script{"AFTER_PUBLISH": "delete"},
		want:  "TABLE=public.outbox ID=id STATUS=status STATUS_PENDING=new STATUS_FAILED=failed STATUS_IGNORED=Cancelled PAYLOAD=payload AFTER_PUBLISH=delete FOLLOW=rows"},
	{name: "old rows that the poller has given up",
		sql: `create table outbox (id int primary key, payload json, created_at timestamptz, sent_at timestamptz, retry_count int);
			insert into outbox values (1, '{}', now() - interval '960 hours', null, 5), (2, '{}', now() - interval '5 hours', null, 0), (3, '{}', now(), now(), 0)`,
		want:    "TABLE=public.outbox ID=id PUBLISHED_AT=sent_at CREATED_AT=created_at PAYLOAD=payload FOLLOW=rows",
		warning: "40 days old, and the newest 5 hours|1 of them: retry_count is 3 or more|2 of them: it has published"},
	{name: "among similar tables",
		sql: `create table integration_events (id int primary key, event_type text, payload json, sent boolean);
			create table inbox_events (like integration_events); create table integration_events_archive (like integration_events)`,
		want: "TABLE=public.integration_events ID=id STATUS=sent STATUS_PENDING=false STATUS_PUBLISHED=true EVENT_TYPE=event_type PAYLOAD=payload SUBJECT=events.{event_type>} FOLLOW=rows"},
	{name: "two outboxes",
		sql:  `create table a_outbox (payload json); create table b_outbox (payload json)`,
		want: "asks OUTBOX_TABLE"},
	{name: "no outbox",
		sql: `create table posts (id int primary key, content text, published boolean); create table events (id int primary key, venue text);
			create table messages (id int primary key, subject text, body text, sent_at timestamp); insert into messages values (1, 'Hi', 'Lunch?')`,
		want: "TABLE=public.outbox_events"},
}

func connect(t *testing.T, url string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

func TestProposals(t *testing.T) {
	url := testenv.Database(t, testenv.Postgres(t))
	owner := connect(t, url)
	for _, shape := range shapes {
		t.Run(shape.name, func(t *testing.T) {
			if _, err := owner.Exec(t.Context(), `drop schema public cascade; create schema public; `+shape.sql); err != nil {
				t.Fatal(err)
			}
			conn := connect(t, url+"&jit=off&timezone="+cmp.Or(shape.zone, "UTC"))
			if err := postgres.ApplyOutputSettings(t.Context(), conn); err != nil {
				t.Fatal(err)
			}
			proposal, err := Propose(t.Context(), conn, shape.given)
			var got []string
			for _, s := range proposal.Settings {
				if s.Variable != "OUTBOX_TABLE_LAYOUT" {
					got = append(got, strings.TrimPrefix(strings.TrimPrefix(s.Variable, "OUTBOX_"), "COLUMN_")+"="+s.Value)
				}
			}
			if len(proposal.Open) > 0 {
				got = []string{"asks"}
			}
			for _, q := range proposal.Open {
				got = append(got, q.Variable)
			}
			if err != nil {
				t.Fatal(err)
			}
			if got := strings.Join(got, " "); got != shape.want {
				t.Errorf("got  %s\nwant %s", got, shape.want)
			}
			said := slices.Concat(proposal.Warnings, proposal.Backlog, []string{proposal.Handover.What})
			for _, c := range proposal.Columns {
				said = append(said, c.Column+": "+c.Role+": "+c.Reason)
				if c.Role == "" || c.Reason == "" {
					t.Errorf("a column has the line %+v", c)
				}
			}
			for want := range strings.SplitSeq(shape.warning, "|") {
				if !strings.Contains(strings.Join(said, "\n"), want) {
					t.Errorf("%q lacks %q", said, want)
				}
			}
		})
	}
}
