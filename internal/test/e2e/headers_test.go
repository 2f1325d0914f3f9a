package e2e

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// A row can say what its payload is, by which schema, and how long its message lives. It is parked while the stream
// takes no lifetimes. The last column of the subject can keep its dots.
func TestHeadersThatARowSets(t *testing.T) {
	t.Parallel()
	b := setup(t)
	_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
	b.must(err)
	b.streaming("SUBJECT=events.{aggregate_type}.{event_type>}")
	id := b.text(`insert into events (aggregate_type, event_type, payload, headers) values ('order', 'line.created', '{}',
		'{"content-type": "application/vnd.order+json", "ce-dataschema": "https://schemas/Größe", "Nats-TTL": "1h"}') returning id`)
	b.requireStatus("failed", []string{id})
	if reason := b.text(`select failed_reasons[1] from events where id = $1`, id); !strings.Contains(reason, "allow_msg_ttl") {
		t.Errorf("the reason is %q", reason)
	}
	config := b.stream().CachedInfo().Config
	config.AllowMsgTTL = true
	_, err = b.js.UpdateStream(t.Context(), config)
	b.must(err)
	b.exec(`select outbox_retry($1)`, id)
	m := b.requireStream([]string{id})[0]
	if m.Subject != "events.order.line.created" {
		t.Errorf("the subject is %s", m.Subject)
	}
	for name, want := range map[string]string{"content-type": "application/vnd.order+json", "ce-dataschema": "https://schemas/Gr%C3%B6%C3%9Fe", "Nats-TTL": "1h"} {
		if got := m.Header[name]; len(got) != 1 || got[0] != want {
			t.Errorf("%s is %q, want %s", name, got, want)
		}
	}
}

// What the server would refuse is parked, and what it would ignore is written as it knows it.
func TestLifetimesAsTheServerReadsThem(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}, AllowMsgTTL: true})
	b.must(err)
	b.streaming()
	for _, refused := range []string{"+5", "5 ", "-5", "0", "1_0", "99999999999999999999"} {
		b.requireStatus("failed", []string{b.insertRow(`'{"Nats-TTL": "`+refused+`"}'`, `'{}'`)})
	}
	id := b.insertRow(`'{"nats-ttl": "3600"}'`, `'{}'`)
	if got := b.requireStream([]string{id})[0].Header.Get("Nats-TTL"); got != "3600" {
		t.Errorf("the lifetime is %q", got)
	}
}

// The header that has the id can be changed at any time, also after a crash: each event is stored once.
func TestHeaderOfTheIDIsChanged(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	header, other := "Outbox-Id", "Nats-Msg-Id"
	r := b.streaming("MESSAGE_ID=" + header)
	ids := b.insert(3)
	for range 2 {
		b.requireStatus("published", ids)
		release := b.holdRecording()
		ids = append(ids, b.insert(5)...)
		testenv.Eventually(t, "events in the stream", func() bool { return b.last() == uint64(len(ids)) })
		b.killUnrecorded(r, release)
		header, other = other, header
		r = b.streaming("MESSAGE_ID=" + header)
		ids = append(ids, b.insert(3)...)
		messages := b.requireStream(ids)
		if last := messages[len(messages)-1].Header; last.Get(header) == "" || last.Get(other) != "" {
			t.Errorf("with %s, the headers are %v", header, last)
		}
	}
}

// The last event of a transaction says so, unless it was parked: then the next commit LSN ends the group.
func TestLastEventOfATransaction(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.streaming()
	ids := b.insert(3)
	ids = append(ids, b.insert(1)...)
	b.must(pgx.BeginFunc(t.Context(), b.sql, func(pgx.Tx) error {
		ids = append(ids, b.insert(1)...)
		ids = append(ids, b.text(`select outbox_emit('order', 'placed', '{}')`))
		return nil
	}))
	b.must(pgx.BeginFunc(t.Context(), b.sql, func(pgx.Tx) error {
		ids = append(ids, b.insert(1)...)
		b.insertRow(`'{"ce-id": "no"}'`, `'1'`)
		return nil
	}))
	b.must(pgx.BeginFunc(t.Context(), b.sql, func(pgx.Tx) error {
		ids = append(ids, b.insert(1)...)
		b.exec(`set local session_replication_role = replica;
			insert into events (id, aggregate_type, event_type, payload, status, created_at) values ('done', 'order', 'imported', '{}', 'published', now())`)
		return nil
	}))
	requireEnds(t, b.requireStream(ids), "--LL-L-L")
}

// requireEnds checks which messages end a transaction: want has an L for each of them, and a hyphen for each other.
func requireEnds(t testing.TB, messages []message, want string) {
	t.Helper()
	var got string
	for _, m := range messages {
		got += map[string]string{"": "-", "true": "L"}[m.Header.Get("Outbox-Last")]
	}
	if got != want {
		t.Errorf("the ends of transactions are %s, want %s", got, want)
	}
}

// A poller that sends a column as its headers has the message's id there.
func TestHeadersMayRepeatTheRowsID(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for mode, idHeader := range map[string]string{"own": "Nats-Msg-Id", "any": "Outbox-Id"} {
		t.Run(mode, func(t *testing.T) {
			g := setupTextbook(t, `create table other (like box including all)`, "TABLE=box,other", "STREAM_MODE="+mode, "SUBJECT=events.a.b")
			g.declareStream(jetstream.StreamConfig{})
			g.migrate()
			g.publishAndStop(func() {
				g.exec(`insert into box (id, meta) values (1, '{"Nats-Msg-Id": "1", "ce-id": 1}'), (2, '{"Nats-Msg-Id": "1"}');
					insert into other (id, meta) values (3, '{"Nats-Msg-Id": "3"}')`)
			})
			var ids []string
			for _, m := range g.messages() {
				ids = append(ids, m.Header[idHeader]...)
				if len(m.Header["Nats-Msg-Id"]) != 1 || len(m.Header["ce-id"]) != 1 {
					t.Errorf("a message has not one of each id: %v", m.Header)
				}
			}
			if len(ids) != 2 || ids[0] != "1" || !strings.HasSuffix(ids[1], "3") {
				t.Errorf("the stream has %q, want the events 1 and 3", ids)
			}
		})
	}
}
