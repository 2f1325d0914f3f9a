package migrations_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
	. "outbox-relay/migrations" // testenv imports it
)

func TestMigrationPassesAutovacuum(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	target := Target{Schema: "public", Table: "events", Publication: "outbox_relay", Names: map[string]string{"id": "id"}}
	for _, way := range []string{"Up", "Script"} {
		t.Run(way, func(t *testing.T) {
			t.Parallel()
			config := parse(t, testenv.OwnPostgres(t, map[string]string{"autovacuum": "on", "autovacuum_naptime": "1"}).URL("postgres"))
			conn := connect(t, config)
			execute(t, conn, `create table events (id serial primary key, aggregate_type text, event_type text, payload jsonb)
					with (autovacuum_vacuum_cost_delay = 100, autovacuum_vacuum_cost_limit = 1);
				insert into events (event_type) select repeat('x', 500) from generate_series(1, 30000); update events set payload = '1'`)
			execute(t, conn, `select pg_stat_force_next_flush()`)
			testenv.Eventually(t, "autovacuum", func() bool {
				return query[bool](t, conn, `select exists (select from pg_locks where relation = 'events'::regclass and mode = 'ShareUpdateExclusiveLock')`)
			})
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute) // the vacuum takes longer
			defer cancel()
			var err error
			if way == "Up" {
				err = Up(ctx, config, target, quiet())
			} else if script, invalid := Script([]Target{target}, nil, func(int) []string { return nil }); invalid != nil {
				err = invalid
			} else {
				_, err = conn.Exec(ctx, script)
			}
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

func TestMigrationNamesItsBlocker(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	config, conn := newDatabase(t)
	execute(t, conn, `create table events (id serial primary key, aggregate_type text, event_type text, payload jsonb)`)
	execute(t, conn, `set application_name = 'report'; begin; select from events`)
	lines := make(chan string, 100)
	ended := make(chan error, 1)
	go func() {
		ended <- Up(t.Context(), config, Target{Schema: "public", Table: "events", Publication: "outbox_relay", Names: map[string]string{"id": "id"}},
			slog.New(slog.NewTextHandler(writer(func(line []byte) { lines <- string(line) }), nil)))
	}()
	if line := <-lines; !strings.Contains(line, fmt.Sprintf("pid %d (role %s, report, since ", conn.PgConn().PID(), config.User)) {
		t.Errorf("the log has %s", line)
	}
	execute(t, conn, `commit`)
	if err := <-ended; err != nil {
		t.Fatal(err)
	}
}

// The table orders has a publication, a checkpoint and a slot. Each case changes that, and then publishes a table while a
// transaction that has inserted into it is open.
func TestPublishingWaitsForWritersOnlyIfASlotCouldMissRows(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const (
		dropSlot        = `select pg_drop_replication_slot(slot) from relay.outbox_relay_checkpoints`
		dropCheckpoint  = `delete from relay.outbox_relay_checkpoints`
		dropPublication = `drop publication outbox_relay`
		omitInserts     = `alter publication outbox_relay set (publish = '')`
	)
	for _, c := range []struct {
		name, change, table, publication string
		waits                            bool
	}{
		{"second outbox", "", "bills", "bills", false},
		{"second table of a second outbox", `create publication bills`, "bills", "bills", false},
		{"new outbox next to another tool's slot", dropCheckpoint, "bills", "bills", false},
		{"table joins without a slot", dropSlot, "bills", "outbox_relay", false},
		{"publication dropped, no slot", dropPublication + ";" + dropSlot, "orders", "outbox_relay", false},
		{"inserts omitted, no slot", omitInserts + ";" + dropSlot, "orders", "outbox_relay", false},

		{"table joins", "", "bills", "outbox_relay", true},
		{"table joins, checkpoint in another schema", dropCheckpoint, "bills", "outbox_relay", true},
		{"table joins a new publication", `create publication renamed for table orders`, "bills", "renamed", true},
		{"new name of the publication", "", "orders", "renamed", true},
		{"publication dropped", dropPublication, "orders", "outbox_relay", true},
		{"publication dropped, table replaced", dropPublication, "bills", "outbox_relay", true},
		{"inserts omitted", omitInserts, "orders", "outbox_relay", true},
		{"checkpoint names no publication", `update relay.outbox_relay_checkpoints set publication_state = 'missed events'`, "bills", "bills", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.change != "" {
				testenv.Full(t)
			}
			config, conn := newDatabase(t)
			execute(t, conn, `create table orders (id serial primary key); create table bills (id serial primary key)`)
			up(t, config, Target{Schema: "public", Table: "orders", Publication: "outbox_relay", OwnSchema: "relay"})
			slot := testenv.SlotName(t, config.ConnString())
			execute(t, conn, `select pg_create_logical_replication_slot('`+slot+`', 'pgoutput')`)
			execute(t, conn, `insert into relay.outbox_relay_checkpoints (slot, system_identifier, timeline, commit_lsn, ordinal, confirmed_lsn,
					stream, stream_created_at, stream_sequence, unrecorded_bound, publication_state)
				values ('`+slot+`', '1', 1, '0/1', 0, '0/1', 'EVENTS', now(), 0, 0, relay.outbox_relay_publication_state('outbox_relay', 'orders'))`)
			execute(t, conn, c.change)
			execute(t, conn, `begin; insert into `+c.table+` default values`)

			hasWaited := false
			log := slog.New(slog.NewTextHandler(writer(func(line []byte) {
				if strings.Contains(string(line), "waiting for a lock") {
					hasWaited = true
					execute(t, conn, `commit`)
				}
			}), nil))
			err := Up(t.Context(), config, Target{Schema: "public", Table: c.table, Publication: c.publication, OwnSchema: "relay"}, log)
			if err != nil || hasWaited != c.waits {
				t.Errorf("has waited: %t, want %t; error: %v", hasWaited, c.waits, err)
			}
		})
	}
}
