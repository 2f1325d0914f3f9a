package e2e

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// pair is a bundle on a primary that has a standby.
type pair struct {
	*bundle
	standby *pgserver.Cluster
	link    *testenv.Proxy // from the standby to the primary
}

func setupPair(t *testing.T) *pair {
	t.Helper()
	return addStandby(t, setupOn(t, startPrimary(t), testenv.NATSOptions{}))
}

// startPrimary needs Postgres 17, which can synchronize slots to standbys.
func startPrimary(t *testing.T) *pgserver.Cluster {
	t.Helper()
	return testenv.OwnPostgresSince(t, 17, map[string]string{"hot_standby_feedback": "on"})
}

// addStandby copies the bundle's server, which comes from startPrimary.
func addStandby(t *testing.T, b *bundle) *pair {
	t.Helper()
	b.exec(`select pg_create_physical_replication_slot('standby')`)
	p := &pair{bundle: b, link: testenv.NewProxy(t, fmt.Sprintf("127.0.0.1:%d", b.cluster.Port()))}
	b.must(b.cluster.Stop(t.Context(), pgserver.Fast))
	host, port, _ := strings.Cut(p.link.Addr(), ":")
	p.standby = testenv.CopyPostgres(t, b.cluster, "standby.signal", map[string]string{
		"primary_conninfo":       fmt.Sprintf("host=%s port=%s user=postgres dbname=postgres", host, port),
		"primary_slot_name":      "standby",
		"sync_replication_slots": "on",
	})
	b.must(b.cluster.Restart(t.Context()))
	b.must(p.standby.Restart(t.Context())) // not before the primary: it tries again after a minute only
	b.sql = b.connect()
	b.env["OUTBOX_POSTGRES_URL"] = p.both()
	return p
}

// both is a URL that finds whichever is the primary.
func (p *pair) both() string {
	p.Helper()
	u, err := url.Parse(p.url)
	p.must(err)
	u.Host += fmt.Sprintf(",127.0.0.1:%d", p.standby.Port())
	query := u.Query()
	query.Set("target_session_attrs", "read-write")
	u.RawQuery = query.Encode()
	return u.String()
}

func (p *pair) onStandby() *pgx.Conn {
	p.Helper()
	u, err := url.Parse(p.url)
	p.must(err)
	u.Host = fmt.Sprintf("127.0.0.1:%d", p.standby.Port())
	conn, err := pgx.Connect(p.Context(), u.String())
	p.must(err)
	p.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// awaitSlots waits until the standby has the slots as they are on the primary,
// and the checkpoint that goes with them. Nothing must be inserted meanwhile.
func (p *pair) awaitSlots(slots ...string) {
	p.Helper()
	standby := p.onStandby()
	testenv.Eventually(p, "the slots on the standby", func() bool {
		// A copy stays temporary until the slot's xmin has passed the standby's.
		p.exec(`select pg_log_standby_snapshot()`)
		p.count(`select count(*) from pg_replication_slots, pg_logical_slot_get_changes(slot_name, null, null) where plugin = 'test_decoding'`)
		for _, slot := range slots {
			var here, there string
			p.must(p.sql.QueryRow(p.Context(), `select confirmed_flush_lsn::text from pg_replication_slots where slot_name = $1`, slot).Scan(&here))
			err := standby.QueryRow(p.Context(), `select coalesce(max(confirmed_flush_lsn::text), '') from pg_replication_slots
				where slot_name = $1 and synced and not temporary and invalidation_reason is null`, slot).Scan(&there)
			if err != nil || here != there {
				return false
			}
		}
		const checkpoints = `select coalesce(max(c::text), '') from outbox_relay_checkpoints c`
		var here, there string
		p.must(p.sql.QueryRow(p.Context(), checkpoints).Scan(&here))
		p.must(standby.QueryRow(p.Context(), checkpoints).Scan(&there))
		return here == there
	})
}

// promote makes the standby the primary; the bundle goes along.
func (p *pair) promote() {
	p.Helper()
	p.must(p.cluster.Kill())
	p.sql = p.onStandby()
	p.exec(`select pg_promote()`)
}

// failoverOracle is an oracle that a standby has a copy of.
func (p *pair) failoverOracle() *oracle {
	p.Helper()
	o := &oracle{p.bundle, p.slot() + "_oracle"}
	p.exec(`select pg_create_logical_replication_slot($1, 'test_decoding', false, false, true)`, o.slot)
	return o
}

// With synchronized_standby_slots nothing is sent that the standby has not, so
// a failover under load loses nothing and leaves nothing over.
func TestFailover(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	p := setupPair(t)
	r := p.streaming(noWindow)
	o := p.failoverOracle()
	p.awaitSlots(p.slot(), o.slot)
	p.exec(`alter system set synchronized_standby_slots = 'standby'`)
	p.exec(`select pg_reload_conf()`)
	w := p.write(8)
	w.await(5000)
	testenv.Eventually(t, "events in the stream", func() bool { return p.last() > 1000 })
	p.promote()
	w.abandon()
	o.sql = p.sql

	r.WaitLog("was promoted")
	late := p.insert(5)
	p.requireStatus("published", late)
	ids := o.committed()
	p.requireStream(ids)
	p.requireStatus("published", ids)
	for _, unneeded := range []string{"transactions lost in a failover", "waiting for messages of an earlier session"} {
		if strings.Contains(r.Logs(), unneeded) {
			t.Fatalf("%s, although the standby had all that was sent", unneeded)
		}
	}
	requireLeaves(p.bundle, r)
}

// A standby that is away holds up what is read: said, and no fault.
func TestStandbyIsAwaited(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupOn(t, testenv.OwnPostgresSince(t, 17, nil), testenv.NATSOptions{})
	b.exec(`select pg_create_physical_replication_slot('standby')`)
	r := b.streaming()
	b.exec(`alter system set synchronized_standby_slots = 'standby'`)
	b.exec(`select pg_reload_conf()`)
	testenv.Eventually(t, "the standby to be awaited", func() bool {
		b.insert(1)
		return strings.Contains(r.Logs(), "Postgres notice about the slot")
	})
	b.exec(`alter system reset synchronized_standby_slots`)
	b.exec(`select pg_reload_conf()`)
	testenv.Eventually(t, "all rows published", func() bool {
		return b.count(`select count(*) from events where status <> 'published' and aggregate_type <> 'history'`) == 0
	})
	requireLeaves(b, r)
}

// Without it the stream can hold what the failover lost: told by name. The new
// server's LSNs start below those of what was lost, and nothing is skipped.
func TestFailoverThatLosesTransactions(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	p := setupPair(t)
	p.serveMetrics()
	r := p.streaming(noWindow)
	ids := p.insert(20)
	p.requireStatus("published", ids)
	p.awaitSlots(p.slot())

	p.link.Refuse(true)
	p.link.Cut()
	phantoms := p.insert(250)
	p.requireStatus("published", phantoms)
	p.requireStream(append(ids, phantoms...))
	p.promote()
	late := p.insert(30)
	p.requireStatus("published", late)
	messages := p.requireStream(append(append(ids, phantoms...), late...))
	for i, m := range messages {
		if at, new := m.Header.Get("Outbox-Position"), i >= len(ids)+len(phantoms); strings.HasPrefix(at, "2/") != new {
			t.Fatalf("message %d has position %s", i+1, at)
		}
	}
	r.WaitLog("transactions lost in a failover")
	if n := p.metric("outbox_relay_phantom_events_total"); int(n) != len(phantoms) {
		t.Errorf("%v lost transactions' events were counted, want %d", n, len(phantoms))
	}
	for _, id := range phantoms {
		if !strings.Contains(r.Logs(), id) {
			t.Fatalf("phantom %s is not told", id)
		}
	}
	r.Kill()
	r = p.start(noWindow)
	p.requireStatus("published", p.insert(1))
	requireWords(t, p.awaitStatusFromAfar("that a failover or restore may have lost"), phantoms[0], phantoms[9]+", and more)")
	requireLeaves(p.bundle, r)
}

// A standby can have all events of a backfill and of the slot behind it, and know only of the backfill's first batch.
// What the relay has published since is found in the stream, and not published again.
func TestFailoverDuringBackfill(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, mode := range []string{"mark", "keep"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			p := setupPair(t)
			ids := p.insert(10)
			full := jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}, MaxMsgs: 3, Discard: jetstream.DiscardNew, Duplicates: 100 * time.Millisecond}
			_, err := p.js.CreateStream(t.Context(), full)
			p.must(err)
			settings := []string{noWindow, "AFTER_PUBLISH=" + mode}
			r := p.start(settings...)
			testenv.Eventually(t, "a full stream", func() bool { return p.last() == 3 })
			ids = append(ids, p.insert(10)...)
			ids = append(ids, p.text(`select outbox_emit('order', 'placed', '{}')`))
			p.awaitSlots(p.slot())

			p.link.Refuse(true)
			p.link.Cut()
			full.MaxMsgs = -1
			_, err = p.js.UpdateStream(t.Context(), full)
			p.must(err)
			p.requireStream(ids)
			r.Kill()
			p.promote()
			ids = append(ids, p.insert(1)...)
			r = p.start(settings...)
			p.requireStream(ids)
			requireLeaves(p.bundle, r)
			p.requireStream(ids)
			if strings.Contains(r.Logs(), "lost in a failover") {
				t.Error("no transaction was lost")
			}
		})
	}
}

// The promoted server doesn't know which ids a sequence had given in lost transactions, and gives them again: to other
// events, which are published.
func TestIDsOfLostTransactionsAreUsedAgain(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, slot := range []string{"copied", "missing"} {
		t.Run(slot, func(t *testing.T) {
			t.Parallel()
			p := setupPair(t)
			r := p.streaming(noWindow)
			ids := p.insert(5)
			p.requireStatus("published", ids)
			p.awaitSlots(p.slot())
			p.exec(`alter table events disable trigger on_events_create`)
			p.awaitSlots(p.slot())
			insert := func(payload, status string, numbers ...string) []string {
				p.exec(`insert into events (id, aggregate_type, event_type, payload, status, created_at)
					select n, 'order', 'created', to_jsonb($1::text), $2, now() from unnest($3::text[]) n`, payload, status, numbers)
				return numbers
			}

			p.link.Refuse(true)
			p.link.Cut()
			lost := insert("lost", "pending", "1001", "1002", "1003", "1004")
			p.requireStatus("published", lost)
			r.Kill()
			p.promote()
			if slot == "missing" {
				p.exec(`select pg_drop_replication_slot($1)`, p.slot())
			}
			again := insert("new", "pending", "1001", "1002", "1003")
			failed := insert("new", "failed", "1004")
			p.streaming(noWindow)
			p.requireStatus("published", again)
			p.requireStatus("failed", failed)
			for i, m := range p.requireStream(slices.Concat(ids, lost, again)) {
				if fresh := string(m.Data) == `"new"`; fresh != (i >= len(ids)+len(lost)) {
					t.Errorf("message %d is %s", i+1, m.Data)
				}
			}
		})
	}
}

// A backup restored to a point in time has no slot; a dump has not even the
// system identifier. Both are named, and nothing is guessed.
func TestRestore(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	archive := t.TempDir()
	for dir := archive; dir != os.TempDir() && dir != "/"; dir = filepath.Dir(dir) {
		if err := os.Chmod(dir, 0o777); err != nil { // the server is another user
			t.Fatal(err)
		}
	}
	b := setupOn(t, testenv.SeasonedPostgres(t, map[string]string{
		"archive_mode": "on", "archive_command": "cp %p " + archive + "/%f", "archive_timeout": "1h",
	}), testenv.NATSOptions{})
	r := b.streaming()
	ids := b.insert(10)
	b.requireStatus("published", ids)
	requireLeaves(b, r)
	b.must(b.cluster.Stop(t.Context(), pgserver.Fast))
	settings := map[string]string{"archive_mode": "off", "restore_command": "cp " + archive + "/%f %p", "recovery_target_action": "promote"}
	restored := testenv.CopyPostgres(t, b.cluster, "recovery.signal", settings)

	b.must(restored.Restart(t.Context()))

	u, err := url.Parse(b.url)
	b.must(err)
	u.Host = fmt.Sprintf("127.0.0.1:%d", restored.Port())
	b.url, b.env["OUTBOX_POSTGRES_URL"] = u.String(), u.String()
	b.sql = b.connect()
	testenv.Eventually(t, "the end of recovery", func() bool { return b.count(`select pg_is_in_recovery()::int`) == 0 })

	// The copy of the files has the slot: the relay continues.
	r = b.streaming()
	r.WaitLog("backup restored")
	more := b.insert(3)
	b.requireStatus("published", more)
	b.requireStream(append(ids, more...))
	requireLeaves(b, r)

	// pg_basebackup would have left it out: what it has lost comes from the table,
	// and what the stream has beyond the backup is told.
	b.dropSlot()
	lost := b.insert(2)
	b.exec(`update outbox_relay_checkpoints set timeline = 1`)
	b.publish(nats.Header{"Nats-Msg-Id": {"event_phantom"}, "Outbox-Position": {"1/FF/0/1"}})
	b.publishCopy(lost[0])
	requireEnd(t, b.start("AFTER_PUBLISH=keep"), 1, "is gone", "on timeline 1 (this is 2", "backup restored", "adopt --start-over")
	r = b.streaming()
	r.WaitLog("is gone, and its checkpoint")
	r.WaitLog("transactions lost in a failover")
	r.WaitLog("event_phantom")
	last := b.insert(2)
	b.requireStatus("published", append(lost, last...))
	want := append(append(append(ids, more...), "event_phantom"), append(lost, last...)...)
	b.requireStream(want)
	requireLeaves(b, r)

	// As a dump would have it: only somebody can say that the other cluster is gone.
	b.dropSlot()
	last = b.insert(1)
	b.exec(`update outbox_relay_checkpoints set timeline = 2, system_identifier = '7000000000000000000'`)
	requireEnd(t, b.start(), 1, "restored from a dump", "7000000000000000000", "`outbox-relay adopt`")
	b.exec(`update outbox_relay_checkpoints set timeline = 3, system_identifier = (select system_identifier::text from pg_control_system())`)
	requireEnd(t, b.start(), 1, "old primary", "connect to the current primary")
	b.exec(`update outbox_relay_checkpoints set timeline = 2`)
	r = b.streaming()
	b.requireStatus("published", last)
	b.requireStream(append(want, last...))
	requireLeaves(b, r)
}
