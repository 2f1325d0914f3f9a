package ops_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/migrations"
)

// Commands at an unfortunate moment: with locks and lost slots, with old rows, and with tables that are not ready.

// tenant migrates the outbox of a tenant, and lets the commands work with the tables of all tenants.
func (d *desk) tenant(schema string) {
	d.Helper()
	d.exec(`create schema ` + schema)
	config, err := pgx.ParseConfig(d.url)
	d.must(err)
	d.must(migrations.Up(d.Context(), config, migrations.Target{Schema: schema, Table: "events", Publication: "outbox_relay"}, slog.New(slog.DiscardHandler)))
	d.admin.Table.More = []outbox.Pattern{{Schema: `tenant\_%`, Name: "events"}}
}

// ran lets a relay publish n events, and end.
func (d *desk) ran(n int) {
	d.Helper()
	r := d.relay("OUTBOX_STREAM_DUPLICATE_WINDOW=100ms")
	d.insert(n, "order", "placed")
	d.ids(uint64(n))
	if code := r.Terminate(); code != 0 {
		d.Fatalf("exit code %d", code)
	}
	testenv.Eventually(d, "the slot to be free", func() bool {
		return !ask[bool](d, `select active from pg_replication_slots where slot_name = $1`, d.slot)
	})
}

// The command that continues an interrupted replay of a further table names that table.
func TestReplayContinuesWithItsTable(t *testing.T) {
	t.Parallel()
	d := setup(t)
	d.tenant("tenant_1")
	d.exec(`insert into tenant_1.events (aggregate_type, event_type, payload) values ('order', 'placed', '{}')`)
	err := d.admin.Replay(t.Context(), ops.Replay{Selection: outbox.Selection{AggregateType: "order"}, Of: "tenant_1.events", Run: "again", Yes: true})
	if err == nil || !strings.Contains(err.Error(), "slot does not exist") || !strings.Contains(err.Error(), "--table tenant_1.events") {
		t.Errorf("it ended with %v", err)
	}
}

// A table that a wildcard matches and that is no outbox, or none yet, doesn't take the commands away.
func TestCommandsBesideAnUnmigratedTable(t *testing.T) {
	t.Parallel()
	d := setup(t)
	d.tenant("tenant_1")
	d.exec(`create schema tenant_2; create table tenant_2.events (id bigint primary key, what text, payload jsonb)`)
	d.fail(d.insert(1, "order", "placed")...)
	d.must(d.admin.Status(t.Context(), false))
	d.says(d.out.take(), `not published: "tenant_2"."events"`, "outbox-relay migrate")
	d.must(d.admin.RetryEvery(t.Context()))
}

// While somebody holds the table locked, status says so.
func TestStatusOfALockedTable(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	d := setup(t)
	d.exec(`begin`)
	d.exec(`lock table events in access exclusive mode`)
	d.must(d.admin.Status(t.Context(), false))
	d.says(d.out.take(), "locked the table", "is locked (AccessExclusiveLock) by process")
	d.exec(`rollback`)
}

// An old row that stays pending, here since OUTBOX_BACKFILL was false, doesn't hide that the relay stands still.
func TestStatusBesideAnOldPendingRow(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	d := setupFresh(t)
	d.exec(`update events set created_at = now() - interval '2 h' where id = $1`, d.insert(1, "order", "placed")[0])
	d.relay("OUTBOX_BACKFILL=false")
	d.insert(1, "order", "placed")
	testenv.Eventually(t, "the outcome", func() bool { return ask[int](d, `select count(*) from events where status = 'published'`) == 1 })
	d.exec(`update outbox_relay_checkpoints set updated_at = now() - interval '5 min';
		create function refuse() returns trigger language plpgsql as $$ begin raise disk_full; end $$;
		create trigger refuse before update on outbox_relay_checkpoints execute function refuse()`)
	for _, id := range d.insert(20, "order", "placed") {
		d.exec(`update events set created_at = now() - interval '4 min' where id = $1`, id)
	}
	d.must(d.admin.Status(t.Context(), false))
	d.says(d.out.take(), "rows have been pending")
}

// Rows that failed long ago and still do are seen, however many failed and were retried since.
func TestStatusOfFailedRowsBehindRetriedOnes(t *testing.T) {
	t.Parallel()
	d := setupFresh(t)
	d.exec(`alter table events disable trigger on_events_create;
		insert into events (id, aggregate_type, event_type, payload, status, created_at, failed_at, failed_attempts, failed_reasons, retried_attempts)
		select i, 'order', 'placed', '{}', case when i <= 3 then 'failed' else 'published' end, now(), now() - interval '7 d' + interval '1 s' * i, 1, '{"too large"}', 1
		from generate_series(1, 10003) i`)
	d.must(d.admin.Status(t.Context(), false))
	d.says(d.out.take(), "at least 3 rows are parked")
}

// wait doesn't end because somebody else has made the slot, as Patroni does for permanent slots: the relay has published
// nothing.
func TestWaitWhileTheSlotIsMadeAgain(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	d := setup(t)
	d.ran(1)
	d.exec(`select pg_drop_replication_slot($1)`, d.slot)
	d.insert(1, "order", "placed")
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- d.admin.Wait(ctx) }()
	testenv.Eventually(t, "wait to wait", func() bool { return strings.Contains(d.err.String(), "does not exist") })
	d.exec(`select pg_create_logical_replication_slot($1, 'pgoutput')`, d.slot)
	testenv.Eventually(t, "wait to see the slot", func() bool { return strings.Contains(d.err.String(), "no relay reads from slot") })
	cancel()
	if err := <-ended; err == nil {
		t.Errorf("it says %s", d.out.take())
	}
}

// A replay whose requests were lost with the slot says so.
func TestReplayWhoseRequestsAreLost(t *testing.T) {
	t.Parallel()
	d := setup(t)
	d.ran(3)
	d.listen()
	ended := make(chan error, 1)
	go func() {
		ended <- d.admin.Replay(context.WithoutCancel(t.Context()), ops.Replay{Selection: outbox.Selection{AggregateType: "order"}, Run: "again", Yes: true})
	}()
	testenv.Eventually(t, "a request", func() bool { return len(d.requests()) == 1 })
	d.exec(`select pg_drop_replication_slot($1)`, d.slot) // as when the slot is lost, or dropped since the disk is full
	d.relay()
	if err := <-ended; err == nil || !strings.Contains(err.Error(), "requests may be lost") || !strings.Contains(err.Error(), "replay --run again") {
		t.Errorf("it ended with %v, and says %s", err, d.out.take())
	}
}

// An event that is parked by hand and could be published is published: its row says so, and no retry sends it again.
func TestParkedByHandAndPublished(t *testing.T) {
	t.Parallel()
	d := setup(t)
	d.ran(1)
	id := d.insert(1, "order", "placed")[0]
	d.must(d.admin.Park(t.Context(), id, "wrong", false))
	d.relay("OUTBOX_STREAM_DUPLICATE_WINDOW=100ms")
	testenv.Eventually(t, "its outcome", func() bool { return ask[string](d, `select status from events where id = $1`, id) == "published" })
	d.ids(2)
}

// The status page is open to whoever reaches it, and logs are read by many: neither has payloads, also if Postgres reports a
// whole row.
func TestRefusalsWithoutPayload(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	d := setup(t)
	port := testenv.FreePort(t)
	r := d.relay(fmt.Sprintf("OUTBOX_HTTP_ADDR=127.0.0.1:%d", port))
	d.exec(`alter table events add constraint never check (status <> 'published') not valid`)
	d.exec(`insert into events (aggregate_type, event_type, payload) values ('order', 'placed', '{"iban": "DE02120300000000202051"}')`)
	testenv.Eventually(t, "the refusal", func() bool {
		return ask[int](d, `select count(*) from outbox_relay_leftovers where refused is not null`) == 1
	})
	for _, path := range []string{"/api/status", "/api/parked", "/metrics", "/readyz"} {
		answer, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d%s", port, path))
		d.must(err)
		body, err := io.ReadAll(answer.Body)
		answer.Body.Close()
		d.must(err)
		if strings.Contains(string(body), "DE0212") {
			t.Errorf("%s has the payload: %s", path, body)
		}
	}
	d.must(d.admin.Status(t.Context(), false))
	if strings.Contains(r.Logs()+d.out.take(), "DE0212") {
		t.Error("the log or status has the payload")
	}
}

// A proxy for the outside, as Docker can give every container one, doesn't come between a health check and its relay.
func TestHealthcheckBesideAProxy(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })}
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	cmd := exec.Command(testenv.RelayBinary(t), "healthcheck")
	cmd.Env = []string{"OUTBOX_HTTP_ADDR=LOCALHOST:" + port, // for localhost, Go asks no proxy anyway
		"OUTBOX_POSTGRES_URL=postgres://x@127.0.0.1/x", "OUTBOX_NATS_URL=nats://127.0.0.1", "HTTP_PROXY=http://127.0.0.1:1"}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}
