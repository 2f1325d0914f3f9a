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
	testenv.Full(t)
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
			} else if script, invalid := Script([]Target{target}, func(int) []string { return nil }); invalid != nil {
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
