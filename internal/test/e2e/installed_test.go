package e2e

import (
	"strings"
	"testing"

	"github.com/jackc/pgerrcode"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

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
