package e2e

// These tests imitate managed services that refuse or alter a feature of Postgres.

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// promoteWithoutHistory moves the server to its next timeline, and deletes that timeline's history. The slot survives.
func (b *bundle) promoteWithoutHistory(timeline int) {
	b.Helper()
	data := b.text(`show data_directory`)
	b.must(b.cluster.Stop(b.Context(), pgserver.Fast))
	b.must(os.WriteFile(filepath.Join(data, "standby.signal"), nil, 0o644))
	b.must(b.cluster.Restart(b.Context()))
	b.sql = b.connect()
	b.exec(`select pg_promote()`)
	b.exec(`checkpoint`)
	b.must(os.Remove(filepath.Join(data, "pg_wal", fmt.Sprintf("%08X.history", timeline))))
}

func TestTimelineWithoutHistory(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, c := range []struct{ setting, flag string }{
		{"AFTER_PUBLISH=keep", "--stream-end"},
		{"STREAM_MODE=any", "--stream-end"},
		{"AFTER_PUBLISH=mark", "--start-over"},
	} {
		t.Run(c.setting, func(t *testing.T) {
			t.Parallel()
			b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
			b.env = b.with(c.setting)
			if c.setting == "STREAM_MODE=any" {
				b.declareStream(jetstream.StreamConfig{})
			}
			b.promoteWithoutHistory(2)
			ids := b.crashAfter(b.streaming(), 2)
			r := b.streaming()
			b.runToEnd(0, "doctor")
			b.requireNothingGivenUp(r, ids)

			b.promoteWithoutHistory(3)
			ids = append(ids, b.insert(2)...)
			if c.flag == "--stream-end" {
				ids = append(ids, b.emitMany(1)...)
			}
			requireEnd(t, b.start(), 1, "00000003.history", "adopt --stream-end")
			requireWords(t, b.runToEnd(1, "doctor"), "00000003.history")
			b.runToEnd(0, "adopt", "--yes", c.flag)
			b.streaming()
			b.runToEnd(0, "wait")
			b.requireStream(ids)
		})
	}
}

func TestCommandsDoNotTrustTheLSNOfAMessage(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, wrong := range []string{"0/1", "FFFF/0"} {
		t.Run(wrong, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			arguments := "boolean, text, text"
			if b.cluster.Version() >= 17 {
				arguments += ", boolean"
			}
			b.exec(`alter function pg_catalog.pg_logical_emit_message(` + arguments + `) rename to emit_message;
				create function pg_catalog.pg_logical_emit_message(boolean, text, text) returns pg_lsn language sql
					as $$ select pg_catalog.emit_message($1, $2, $3); select '` + wrong + `'::pg_lsn $$;
				set synchronous_commit = off`)
			requireLeaves(t, b.streaming())
			b.emitMany(1)
			waiting := b.startCommand("wait")
			waiting.WaitLog("no relay reads from slot")
			b.streaming()
			requireEnd(t, waiting, 0)
			for want := uint64(2); want < 6; want++ {
				b.emitMany(1)
				b.runToEnd(0, "wait")
				if got := b.last(); got != want {
					t.Fatalf("wait has ended with %d of %d events published", got, want)
				}
			}
		})
	}
}

func TestRevokedCatalogsStopNothing(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	b.forgetFailures()
	b.exec(`revoke select on pg_stat_activity, pg_stat_replication, pg_stat_ssl, pg_locks, pg_prepared_xacts, pg_settings,
		pg_largeobject_metadata, pg_subscription, pg_default_acl, pg_roles from public`)
	b.env = b.asRelay(b.with("POSTGRES_URL=" + testenv.WireProxy(t, b.url, imitateNeon)))
	r := b.streaming()
	ids := b.insert(2)
	b.runToEnd(0, "wait")
	said := b.runToEnd(0, "doctor")
	requireWords(t, b.runToEnd(0, "status"), "wal_status reserved")
	requireWords(t, said, "not checked", "pg_stat_replication")
	if strings.Contains(said, "see privileges") {
		t.Errorf("doctor blames the relay's grants:\n%s", said)
	}
	b.requirePassedCheck("replication_slots", "in use")
	b.requirePassedCheck("checkpoint", "streaming")
	b.requireNothingGivenUp(r, ids)
}

// Postgres decides by the catalog at the time of an insert whether it is published. So a backfill must come after the
// transactions that have written before the repair, and only migrate waits for them.
func TestRepairOfThePublicationMissesNoOpenTransaction(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, damage := range []string{
		`alter publication outbox_relay drop table events`,
		`alter publication outbox_relay set (publish = '')`,
		`alter publication outbox_relay set table events; alter publication outbox_relay set (publish_via_partition_root = false)`,
		`drop publication outbox_relay`,
	} {
		t.Run(damage, func(t *testing.T) {
			if !strings.HasSuffix(damage, "drop table events") {
				testenv.Full(t)
			}
			t.Parallel()
			b := setupPartitioned(t)
			requireLeaves(t, b.streaming())
			b.exec(damage)
			if said := b.runToEnd(1, "doctor"); strings.Contains(said, "ALTER PUBLICATION") || !strings.Contains(said, "outbox-relay migrate") {
				t.Fatalf("doctor doesn't advise only migrate:\n%s", said)
			}
			open, err := b.connect().Begin(t.Context())
			b.must(err)
			ids := insert(b, open, 1)
			migrate := b.startCommand("migrate")
			testenv.Eventually(t, "migrate to wait for the writer", func() bool {
				return b.count(`select count(*) from pg_stat_activity where $1 = any (pg_blocking_pids(pid))`, open.Conn().PgConn().PID()) > 0
			})
			b.must(open.Commit(t.Context()))
			requireEnd(t, migrate, 0)
			b.streaming()
			b.requireStream(ids)
		})
	}
}

func TestMigrateWithRevokedCatalogs(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	cluster := testenv.Postgres(t)
	b := setupDatabase(t, cluster, testenv.Database(t, cluster), testenv.NATSOptions{})
	owner := b.slot()
	b.exec(`create role ` + owner + ` login; alter database ` + b.database() + ` owner to ` + owner + `;
		revoke select on pg_settings, pg_locks, pg_stat_activity, pg_subscription, pg_largeobject_metadata, pg_roles from public`)
	b.env = b.with(b.address(func(u *url.URL, _ url.Values) { u.User = url.User(owner) }))
	requireWords(t, b.runToEnd(1, "migrate"), "pg_roles", "needs this catalog")
	b.exec(`grant select on pg_roles to public`)
	b.runToEnd(0, "migrate")
}

func TestPublishingNeedsNoMeasureOfLateness(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for denied, says := range map[string]string{
		"pg_stat_replication_slots":                      "Nothing is wrong.",
		"function pg_try_advisory_lock_shared(int, int)": "whether events are late was not checked",
		"function pg_current_wal_flush_lsn()":            "whether events are late was not checked",
	} {
		t.Run(denied, func(t *testing.T) {
			b := setupServed(t)
			b.exec(`revoke all on ` + denied + ` from public`)
			b.streaming()
			b.requireStatus("published", b.insert(1))
			b.awaitStatusFromAfar(says)
			if lost := b.metric("outbox_relay_sessions_lost_total"); lost > 0 {
				t.Errorf("%v sessions have ended", lost)
			}
		})
	}
}

func TestForbiddenPluginIsNamed(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgresSince(t, 18, nil), testenv.NATSOptions{})
	allow := func(plugins string) {
		b.exec(`alter database ` + b.database() + ` set output_plugin_libraries = ` + plugins)
	}
	requireHint := func(said string) {
		t.Helper()
		if !strings.Contains(said, "output_plugin_libraries") || strings.Contains(said, "roles.sql") {
			t.Errorf("want the setting, and no advice on grants:\n%s", said)
		}
	}
	allow("wal2json")
	requireHint(b.runToEnd(1, "doctor"))
	requireHint(b.runToEnd(0, "status"))
	requireEnd(t, testenv.StartRelay(t, b.asRelay(b.with()), "doctor"), 0, "pg_read_all_settings")
	r := b.start()
	r.WaitLog("output plugin")
	requireHint(r.Logs())
	r.Kill()

	allow("wal2json, pgoutput")
	r = b.streaming()
	b.runToEnd(0, "doctor")

	allow("wal2json")
	b.exec(`select pg_terminate_backend(active_pid) from pg_replication_slots`)
	ids := b.insert(1)
	r.WaitLog("output plugin")
	requireHint(r.Logs())
	allow("pgoutput")
	b.requireStream(ids)
}

func TestWALLevelReplicaSufficesFromPostgres19(t *testing.T) {
	t.Parallel()
	if testenv.Postgres(t).Version() < 19 {
		t.Skip("needs Postgres 19")
	}
	b := setupFreshOn(t, testenv.OwnPostgres(t, map[string]string{"wal_level": "replica"}), testenv.NATSOptions{})
	b.runToEnd(0, "doctor")
	ids := b.insert(2)
	r := b.streaming()
	ids = append(ids, b.insert(2)...)
	b.requireStatus("published", ids)
	requireLeaves(t, r)

	b.dropSlot() // without a logical slot, Postgres stops writing what decoding needs
	ids = append(ids, b.insert(2)...)
	ids = append(ids, b.emitMany(1)...)
	b.streaming()
	b.requireStream(ids)
}
