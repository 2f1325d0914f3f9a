package ops_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"

	"github.com/jackc/pgx/v5"
)

// barred keeps a relay's recorder from an answer, until the function that it returns is called. It uses a slow trigger, since a
// relay can tell a lock from a stall. The trigger never fires for the writes of a start.
func (e *ends) barred(t *testing.T) (release func()) {
	t.Helper()
	e.exec(t, `create table if not exists bar (id int primary key); grant select on bar to public; insert into bar values (1);
		create or replace function await_bar() returns trigger language plpgsql as $$
			begin while exists (select from public.bar) loop perform pg_sleep(0.05); end loop; return null; end $$;
		create or replace trigger await_bar before update on events for each statement execute function await_bar()`)
	return func() { e.exec(t, `delete from bar`) }
}

// lockTable blocks writes to a table until release is called.
func (e *ends) lockTable(t *testing.T, table string) (release func()) {
	t.Helper()
	conn, err := pgx.ConnectConfig(t.Context(), e.sql.Config())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	if _, err := conn.Exec(t.Context(), `begin; lock table `+table+` in exclusive mode`); err != nil {
		t.Fatal(err)
	}
	return func() {
		if _, err := conn.Exec(context.Background(), `rollback`); err != nil {
			t.Fatal(err)
		}
	}
}

// A record that takes long shows long before it is a stall.
func TestSlowRecordIsToldBeforeItIsAStall(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	e := newEnds(t)
	config := e.config()
	config.StallAfter = time.Hour
	s := serve(t, config)
	s.run()
	s.await("/readyz", http.StatusOK, "streaming")
	release := e.barred(t)
	e.exec(t, insertOne)
	s.await("/readyz", http.StatusServiceUnavailable, "blocked: Postgres has not answered the recorder for")
	s.await("/healthz", http.StatusOK, "ok, since a restart would not help: streaming: Postgres has not answered the recorder for")
	s.await("/api/status", http.StatusOK, "Postgres has not answered the recorder for")
	s.await("/metrics", http.StatusOK, `outbox_relay_trouble{reason="slow_record"} 1`)
	if _, metrics := s.get("/metrics"); strings.Contains(metrics, "outbox_relay_record_seconds 0\n") {
		t.Error("the metrics say that the recorder does not wait")
	}
	release()
	s.await("/readyz", http.StatusOK, "streaming")
	s.await("/metrics", http.StatusOK, `outbox_relay_trouble{reason="slow_record"} 0`)
	s.await("/metrics", http.StatusOK, "outbox_relay_record_seconds 0\n")
}

// So does a step of the housekeeping that holds the recorder up.
func TestLongHousekeepingIsTold(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newPartitionedEnds(t)
	// At its second call it reads partitions for long.
	e.exec(t, `create table calls (n int primary key); insert into calls values (0)`)
	e.exec(t, `create or replace function outbox_relay_drop_partitions(outbox regclass, older interval) returns setof text as $$
		begin
			update public.calls set n = n + 1;
			if (select n from public.calls) = 2 then perform pg_sleep(600); end if;
			raise notice 'table events is in use: all is left to the next call';
		end $$ language plpgsql`)
	config := e.config()
	config.Housekeeping.Retention = time.Second
	s := serve(t, config)
	s.run()
	s.await("/readyz", http.StatusServiceUnavailable, "blocked: housekeeping (retention) has delayed the recorder for")
	s.await("/metrics", http.StatusOK, `outbox_relay_trouble{reason="housekeeping"} 1`)
	e.exec(t, `select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'outbox-relay housekeeper' and datname = current_database()`)
	s.await("/readyz", http.StatusOK, "streaming")
}

// A restart that has not helped is not asked for again; one that has may.
func TestRestartThatDoesNotHelpIsNotRepeated(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newEnds(t)
	config := e.config()
	config.StallAfter = time.Second
	first := serve(t, config)
	stop := first.run()
	first.await("/readyz", http.StatusOK, "streaming")
	e.exec(t, insertOne)
	first.await("/metrics", http.StatusOK, "outbox_relay_events_recorded_total 1\n")
	release := e.barred(t)
	e.exec(t, insertOne)
	first.await("/healthz", http.StatusServiceUnavailable, "Postgres has not answered the recorder")
	stop()

	second := serve(t, config)
	second.run()
	second.await("/readyz", http.StatusServiceUnavailable, "stalled: for")
	second.await("/metrics", http.StatusOK, "outbox_relay_stalled 1\n")
	second.await("/healthz", http.StatusOK, "another restart would not help: stalled")
	release()
	second.await("/readyz", http.StatusOK, "streaming")
	second.await("/healthz", http.StatusOK, "ok")

	release = e.barred(t)
	e.exec(t, insertOne)
	second.await("/healthz", http.StatusServiceUnavailable, "Postgres has not answered the recorder")
	release()
	second.await("/healthz", http.StatusOK, "ok")
}

// A start that waits says for what.
func TestLongStartIsTold(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	e := newEnds(t)
	tx, err := e.sql.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer tx.Rollback(context.Background())
	if _, err := tx.Exec(t.Context(), `lock table outbox_relay_checkpoints`); err != nil {
		t.Fatal(err)
	}
	s := serve(t, e.config())
	s.run()
	s.await("/readyz", http.StatusServiceUnavailable, "starting: connecting to Postgres and NATS has taken")
	if err := tx.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.await("/readyz", http.StatusOK, "streaming")
}
