package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

const matchesRelay = "synchronous_standby_names matches the relay"

// setupStoppedStandby returns a primary, and its standby "replica", which isn't started yet.
func setupStoppedStandby(t *testing.T) (*bundle, *pgserver.Cluster) {
	b := setupFreshOn(t, testenv.OwnPostgres(t, map[string]string{"wal_keep_size": "256MB"}), testenv.NATSOptions{})
	b.must(b.cluster.Stop(t.Context(), pgserver.Fast))
	standby := testenv.CopyPostgres(t, b.cluster, "standby.signal", map[string]string{
		"primary_conninfo": fmt.Sprintf("host=127.0.0.1 port=%d user=postgres application_name=replica", b.cluster.Port())})
	b.must(b.cluster.Restart(t.Context()))
	b.sql = b.connect()
	b.serveMetrics()
	t.Cleanup(func() { // otherwise dropping the database waits for the standby
		conn, err := pgx.Connect(context.Background(), b.url)
		b.must(err)
		defer conn.Close(context.Background())
		for _, sql := range []string{`alter system reset synchronous_standby_names`, `select pg_reload_conf()`} {
			_, err := conn.Exec(context.Background(), sql)
			b.must(err)
		}
	})
	return b, standby
}

func (b *bundle) setStandbyNames(names string) {
	b.Helper()
	b.exec(`alter system set synchronous_standby_names = '` + names + `'`)
	b.exec(`select pg_reload_conf()`)
	testenv.Eventually(b, "the reload", func() bool { return b.text(`show synchronous_standby_names`) == names })
}

// beginCommit inserts an event in the background, and returns a function that reports whether its commit has returned.
func (b *bundle) beginCommit() (returned func() bool) {
	conn := b.connect()
	done := make(chan struct{})
	var err error
	go func() {
		defer close(done)
		_, err = conn.Exec(b.Context(), `insert into events (aggregate_type, event_type, payload) values ('order', 'created', '{}')`)
	}()
	b.Cleanup(func() { <-done })
	return func() bool {
		select {
		case <-done:
			b.must(err)
			return true
		default:
			return false
		}
	}
}

// requireCommitAndConfirm commits an event, and waits until the slot has passed it.
func (b *bundle) requireCommitAndConfirm() {
	b.Helper()
	before := b.text(`select pg_current_wal_insert_lsn()::text`)
	testenv.Eventually(b, "the commit", b.beginCommit())
	testenv.Eventually(b, "the slot to advance", func() bool {
		return b.count(`select count(*) from pg_replication_slots where confirmed_flush_lsn > $1::pg_lsn and slot_name = $2`, before, b.slot()) == 1
	})
}

// The slot delivers a transaction that still waits for its standby. An early mark would miss the row, and a backfill would repeat it.
func TestRowIsMarkedOnceItIsVisible(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b, _ := setupStoppedStandby(t)
	b.streaming()
	b.insert(1)
	b.runToEnd(0, "wait") // the relay has no commit of its own to make
	b.setStandbyNames("replica")
	hasCommitted := b.beginCommit()
	testenv.Eventually(t, "the relay to hold the mark back, or to write it", func() bool {
		if hasCommitted() { // commits wait only once the checkpointer has reloaded, too
			hasCommitted = b.beginCommit()
		}
		return b.metric(`outbox_relay_trouble{reason="invisible"}`) == 1 ||
			b.count(`select count(*) from pg_stat_activity where application_name = 'outbox-relay recorder' and wait_event = 'SyncRep'`) > 0
	})

	b.setStandbyNames("")
	testenv.Eventually(t, "the commit", hasCommitted)
	b.requireStatus("published", b.insert(1))
	if n := b.count(`select count(*) from events where status = 'pending'`); n != 0 {
		t.Errorf("%d rows stay pending", n)
	}
}

// The relay connects before the standby, so it has the higher rank among equals.
func TestRelayDoesNotDisplaceSynchronousStandby(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b, standby := setupStoppedStandby(t)
	r := b.streaming()
	b.requireCommitAndConfirm()
	b.must(standby.Restart(t.Context()))
	for _, c := range []struct {
		names  string
		doctor int
	}{{`*`, 1}, {`ANY 1 (*)`, 0}, {`FIRST 1 ("Outbox-Relay", replica)`, 1}} {
		b.setStandbyNames(c.names)
		b.requireCommitAndConfirm()
		testenv.Eventually(t, "the standby alone to count", func() bool {
			return b.text(`select coalesce(string_agg(application_name, ','), '') from pg_stat_replication where sync_state in ('sync', 'quorum')`) == "replica"
		})
		requireEnd(t, testenv.StartRelay(t, b.asRelay(b.with()), "doctor"), c.doctor, "synchronous_standby_names", "application_name")
		requireEnd(t, testenv.StartRelay(t, b.asRelay(b.with()), "status"), 0, "synchronous_standby_names", "application_name")
	}
	r.WaitLog(matchesRelay)

	// After a fast shutdown, the relay starts with the setting in place and no standby.
	b.must(standby.Stop(t.Context(), pgserver.Fast))
	b.must(b.cluster.Stop(t.Context(), pgserver.Fast))
	b.must(b.cluster.Restart(t.Context()))
	b.sql = b.connect()
	testenv.Eventually(t, "the relay's walsender", func() bool { return b.count(`select count(reply_time) from pg_stat_replication`) == 1 })
	b.must(standby.Restart(t.Context()))
	b.requireCommitAndConfirm()

	b.setStandbyNames("replica")
	testenv.Eventually(t, "the guard to leave", func() bool {
		return b.metric("outbox_relay_synchronous_standby_match") == 0 &&
			b.count(`select count(*) from pg_stat_activity where application_name = 'outbox-relay guard'`) == 0
	})
	b.requireStream(b.ids())
}

// Patroni's strict mode sets '*' when the last standby is lost, so that commits wait.
func TestRelayReleasesNoCommit(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b, standby := setupStoppedStandby(t)
	testReleasesNoCommit(t, b, standby, `ANY 1 (*)`, `"outbox-relay"`, `*`)
}

func testReleasesNoCommit(t *testing.T, b *bundle, standby *pgserver.Cluster, settings ...string) {
	r := b.streaming()
	b.must(standby.Restart(t.Context()))
	b.setStandbyNames("replica")
	b.requireCommitAndConfirm()
	b.must(standby.Stop(t.Context(), pgserver.Fast))
	b.exec(`set synchronous_commit = local`)
	b.insert(1)
	returned := b.beginCommit()
	testenv.Eventually(t, "the recorder and the application to wait", func() bool {
		return b.count(`select count(*) from pg_stat_activity where wait_event = 'SyncRep' and backend_type = 'client backend'`) == 2
	})
	for _, names := range settings {
		b.setStandbyNames(names)
		since := b.now()
		testenv.Eventually(t, "a status of the relay", func() bool {
			return b.count(`select count(*) from pg_stat_replication where reply_time > $1`, since) == 1
		})
		if returned() {
			t.Fatalf("with %s, a commit returned that no standby has", names)
		}
	}
	r.WaitLog(matchesRelay)
	if b.metric("outbox_relay_synchronous_standby_match") != 1 {
		t.Error("the metric doesn't show the setting")
	}
	b.must(standby.Restart(t.Context()))
	testenv.Eventually(t, "the commit", returned)

	// Postgres may have ignored a reply while the slot moved, so the standby must get something new to reply to.
	b.exec(`select pg_create_logical_replication_slot('witness', 'test_decoding')`)
	b.requireCommitAndConfirm()
	testenv.Eventually(t, "a prompt for the standby", func() bool {
		changes := b.text(`select string_agg(data, ' ') from pg_logical_slot_peek_changes('witness', null, null)`)
		return strings.LastIndex(changes, "prefix: outbox_relay,") > strings.LastIndex(changes, "outbox_relay_checkpoints")
	})
}
