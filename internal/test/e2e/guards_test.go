package e2e

// This file tests the writes that the built-in table refuses, since they would publish a wrong event.

import (
	"errors"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/test/testenv"
)

// requireRefused runs a statement that must fail with these words, and returns the error's hint.
func (b *bundle) requireRefused(words, sql string) (hint string) {
	b.Helper()
	_, err := b.sql.Exec(b.Context(), sql)
	refusal, isFromPostgres := errors.AsType[*pgconn.PgError](err)
	if !isFromPostgres || !strings.Contains(refusal.Message, words) {
		b.Fatalf("%s: got %v, want an error with %q", sql, err, words)
	}
	return refusal.Hint
}

// eachBuiltInTable runs a test on a new outbox, with and without partitions.
func eachBuiltInTable(t *testing.T, test func(*bundle)) {
	t.Parallel()
	for _, flag := range []string{"--partitioned=false", "--partitioned=true"} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
			b.runToEnd(0, "migrate", flag)
			b.grant()
			test(b)
		})
	}
}

func TestPendingMessageCannotBeChanged(t *testing.T) {
	testenv.CI(t)
	eachBuiltInTable(t, func(b *bundle) {
		const insert = `insert into events (aggregate_type, aggregate_id, event_type, payload) values ('order', '1', 'paid', '{"card": 4111}');`
		for _, change := range []string{`payload = '{}'`, `headers = '{"a": "b"}'`, `aggregate_id = null`, `aggregate_type = 'x'`, `event_type = 'x'`} {
			column, _, _ := strings.Cut(change, " ")
			b.requireRefused("column "+column+" of the pending event", insert+`update events set `+change)
		}
		b.requireRefused("a deleted row is published, too", insert+`update events set payload = '{}'`)
		// An ORM saves unchanged values, and rounds the time.
		b.exec(insert + `update events set payload = payload, headers = headers, version = version + 1, created_at = date_trunc('second', created_at)`)
		published := b.text(`select id from events`)
		parked := b.text(`insert into events (aggregate_type, event_type, payload, headers) values ('order', 'paid', '{}', '{"Nats-TTL": "1"}') returning id`)
		b.streaming()
		b.awaitNonePending()

		b.exec(`update events set payload = '{}' where id = $1`, published)
		b.exec(`update events set headers = null where id = $1`, parked)
		b.runToEnd(0, "retry", parked)
		b.requireStream([]string{published, parked})
	})
}

func TestDeletedRowIsPublishedUnlessItIsReplaced(t *testing.T) {
	testenv.Full(t)
	eachBuiltInTable(t, func(b *bundle) {
		const insert = `insert into events (aggregate_type, aggregate_id, event_type, payload) values ('order', '1', 'paid', '{}') returning id;`
		b.streaming()
		b.requireRefused("a deleted row is published, too", insert+`delete from events;`+insert)

		b.exec(`begin`)
		var ids []string
		for range 3 {
			ids = append(ids, b.text(insert))
			b.exec(`delete from events`)
		}
		b.exec(`commit`)
		b.requireStream(ids)
	})
}

func TestMigrateAllowsUpdatesWhereTheRelayPublishesThem(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const correct = `insert into events (aggregate_type, event_type, payload) values ('order', 'paid', '1'); update events set payload = '2' where status = 'pending'`
	b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
	b.runToEnd(0, "migrate")
	requireWords(t, b.requireRefused("can't be changed", correct), "OUTBOX_FOLLOW=rows", "migrate")

	b.env["OUTBOX_FOLLOW"] = "rows"
	b.runToEnd(0, "migrate")
	b.exec(correct)
	b.grant()
	r := b.streaming()
	b.awaitNonePending()
	r.Terminate()
	if got := string(b.messages()[0].Data); got != "2" {
		t.Errorf("the payload is %s", got)
	}

	// A job that migrates may lack the relay's variables.
	delete(b.env, "OUTBOX_FOLLOW")
	b.runToEnd(0, "migrate")
	b.exec(correct)
	b.exec(correct + `; delete from events;` + correct)
}

func TestLoadedRowsAreNotNewEvents(t *testing.T) {
	testenv.CI(t)
	eachBuiltInTable(t, func(b *bundle) {
		b.streaming()
		ids := b.insert(2)
		b.awaitNonePending()
		b.exec(`create temporary table saved as select * from events; delete from events`)
		const load = `insert into events select * from saved`
		hint := b.requireRefused("is a copy of an earlier event", load)
		b.requireRefused("is a copy of an earlier event", `update saved set status = 'pending', created_at = now() - interval '2 min';`+load)

		b.exec(strings.Replace(regexp.MustCompile(`BEGIN;.*COMMIT`).FindString(hint), "your load", load, 1))
		if n := b.count(`select count(*) from events where id = any($1) and status = 'published'`, ids); n != len(ids) {
			b.Errorf("%d rows are back", n)
		}
		// An ORM may send an id of its own.
		ids = append(ids, b.text(`insert into events (id, status, aggregate_type, event_type, payload) values ('', 'pending', 'order', 'paid', '{}') returning id`))
		b.requireStream(ids)
	})
}
