package checkpoint_test

import (
	"fmt"
	"testing"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/test/testenv"
)

// A row of an inheriting table can have the same ctid as a row of the outbox. Only the outbox's row must be marked as published.
func TestRowOfAChildIsLeftAlone(t *testing.T) {
	t.Parallel()
	b := setup(t)
	store, _ := b.begun("relay")
	b.exec(`truncate events; create table child (primary key (id)) inherits (events);
		insert into child (id, aggregate_type, event_type, payload, status, created_at) values ('other', 'order', 'created', '{}', 'pending', now())`)
	id := b.rows()[0]
	_, err := store.Advance(t.Context(), step, outcomes(id))
	b.must(err)
	if got := b.text(`select string_agg(id, ' ') from events where status = 'published'`); got != id {
		t.Errorf("published %s, want %s", got, id)
	}
}

// If the application updates a row after the statement's snapshot, the row counts as locked, and is marked as published later.
func TestRowUpdatedDuringTheStatement(t *testing.T) {
	t.Parallel()
	b := setup(t)
	store, conn := b.begun("relay")
	id := b.rows()[0]
	application := b.connect("writer")
	_, err := application.Exec(t.Context(), `begin; select from outbox_relay_checkpoints for update; update events set version = 2 where id = '`+id+`'`)
	b.must(err)
	var recorded checkpoint.Recorded
	done := make(chan error)
	go func() {
		var err error
		recorded, err = store.Advance(t.Context(), step, outcomes(id))
		done <- err
	}()
	testenv.Eventually(t, "the statement to wait", func() bool { return b.waits(conn) })
	_, err = application.Exec(t.Context(), `commit`)
	b.must(err)
	b.must(<-done)
	if recorded.PublishedLocked != 1 || recorded.Unchanged != 0 {
		t.Errorf("recorded %+v, want a locked row", recorded)
	}
	leftovers, _, err := store.NextLeftovers(t.Context(), "", 10)
	b.must(err)
	_, _, err = store.WriteLeftovers(t.Context(), leftovers)
	b.must(err)
	if got := b.text(`select status || ' ' || version from events where id = $1`, id); got != "published 2" {
		t.Errorf("the row is %s", got)
	}
}

// A role with only column privileges can't read ctid, and must still be able to mark rows as published.
func TestRoleWithColumnPrivileges(t *testing.T) {
	t.Parallel()
	b := setup(t)
	role := b.text(`select quote_ident(current_database() || '_columns')`)
	b.exec(fmt.Sprintf(`create role %[1]s; grant all on outbox_relay_checkpoints, outbox_relay_leftovers, outbox_relay_recent,
		outbox_relay_holds to %[1]s;
		grant select (id, status), update (status, published_at) on events to %[1]s`, role))
	_, conn := b.begun("relay")
	_, err := conn.Exec(t.Context(), `set role `+role)
	b.must(err)
	table, err := b.table.Resolve(t.Context(), conn)
	b.must(err)
	store := checkpoint.NewStore(conn, table)
	_, err = store.Claim(t.Context())
	b.must(err)
	if recorded, err := store.Advance(t.Context(), step, outcomes(b.rows()[0])); err != nil || recorded.Published != 1 {
		t.Errorf("recorded %+v: %v", recorded, err)
	}
}
