package outbox_test

import (
	"strings"
	"testing"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/test/testenv"
)

func mappedTable(names map[string]string, payloadColumns ...string) outbox.Table {
	return outbox.Table{Schema: "public", Name: "box", OwnSchema: "outbox_relay", Mode: outbox.Mark, Columns: event.Columns{AsIs: true,
		Names: names, PayloadColumns: payloadColumns, Statuses: event.Statuses{Pending: []string{"new"}, Published: []string{"sent"}}}}
}

func TestSampleBeforeMigrate(t *testing.T) {
	t.Parallel()
	b := setupDatabase(t, testenv.Database(t, testenv.Postgres(t)))
	b.exec(`create table box (key serial primary key, state char(6), at int default 1700000000, ok boolean default true,
		"the ""text""" text default e'a\n', amount numeric default 'NaN', doc json default '[1, 2]', due timestamptz default '2026-01-01 01:00+01', nothing int)`)
	table := mappedTable(map[string]string{"status": "state", "created_at": "at"}, "key", "ok", `the "text"`, "amount", "doc", "due", "nothing")
	if s, err := table.Sample(t.Context(), b.relay); err != nil || s.Event != nil || s.Columns.Name("id") != "key" {
		t.Fatalf("an empty table gives %+v, %v", s, err)
	}
	b.exec(`insert into box (state) values ('sent'), ('new'), (null), ('other'); set timezone = 'Asia/Tokyo'; set default_transaction_read_only = on`)
	s, err := table.Sample(t.Context(), b.sql)
	b.must(err)
	const want = `{"key":2,"ok":true,"the \"text\"":"a\u000a","amount":"NaN","doc":[1, 2],"due":"2026-01-01T00:00:00Z","nothing":null}`
	if e := s.Event; s.Pending != 2 || string(e.Payload) != want || string(e.CreatedAt) != "2023-11-14 22:13:20+00" || e.Version != nil {
		t.Errorf("%d pending, payload %s, time %s, version %q", s.Pending, e.Payload, e.CreatedAt, e.Version)
	}
}

func TestUnusableMappings(t *testing.T) {
	t.Parallel()
	b := setupDatabase(t, testenv.Database(t, testenv.Postgres(t)))
	b.exec(`create type mood as enum ('new', 'done')`)
	for _, c := range []struct{ create, id, want string }{
		{`(a int, b int, body text, state text, primary key (a, b))`, "", "no primary key of one column"},
		{`(a int, b int, body text, state text, primary key (a, b))`, "b", "no index of table"},
		{`(a int unique, body text, state text)`, "a", "allows NULL"},
		{`(a int not null, body text, state text) partition by list (lower(state))`, "a", "partitioned by its marker"},
		{`(a int primary key, body int, state text)`, "", "is of type integer"},
		{`(a int primary key, body text generated always as ('x') stored, state text)`, "", "is generated"},
		{`(a int primary key, body text, "State" text)`, "", "write OUTBOX_COLUMN_STATUS="},
		{`(a int primary key, body text, state mood)`, "", "in OUTBOX_STATUS_PUBLISHED, write one of new, done"},
		{`(a int primary key, body text, state boolean)`, "", "true or false"},
		{`(a int primary key, body text, state int)`, "", "a whole number"},
		{`(a int primary key, body text, state varchar(3))`, "", "at most 3 characters"},
		{`(a int primary key, body text, state text); alter table box set unlogged`, "", "is unlogged"},
	} {
		b.exec(`drop table if exists box; create table box ` + c.create)
		names := map[string]string{"payload": "body", "status": "state"}
		if c.id != "" {
			names["id"] = c.id
		}
		if _, err := mappedTable(names).Sample(t.Context(), b.relay); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", c.create, err, c.want)
		}
	}
}
