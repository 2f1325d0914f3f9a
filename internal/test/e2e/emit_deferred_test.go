package e2e

import (
	"testing"

	"github.com/jackc/pgerrcode"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// setupLean is setup for a parallel test that runs on one version of Postgres.
func setupLean(t *testing.T) *bundle {
	t.Helper()
	testenv.OneVersion(t)
	t.Parallel()
	return setup(t)
}

// emitMany emits n events in one transaction, and returns their ids in order.
func (b *bundle) emitMany(n int) (ids []string) {
	b.Helper()
	b.must(b.sql.QueryRow(b.Context(), `select array(select outbox_emit('order', 'placed', '{}') from generate_series(1, $1))`, n).Scan(&ids))
	return ids
}

// It runs on every version, since outbox_emit reads the slots by a function of the catalog.
func TestEmitWithoutSlotOrSecret(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	ids := b.emitMany(1200)
	requireEnd(t, b.startCommand("status"), 0, "outbox_relay_deferred")
	r := b.streaming(noWindow)
	b.requireStream(ids)

	b.exec(`truncate outbox_relay_secret`)
	if _, err := b.sql.Exec(t.Context(), `select outbox_relay_ask('events', '{}')`); err == nil {
		t.Error("a request without a secret vanishes without an error")
	}
	ids = append(ids, b.emitMany(2)...)
	b.requireStream(ids)

	requireLeaves(t, r)
	b.dropSlot()
	ids = append(ids, b.emitMany(2)...)
	b.streaming(noWindow)
	b.requireStream(ids)
}

// Neither another slot nor the relay's unfinished one is a reason to write an event to WAL.
func TestEmitWhileTheSlotIsCreated(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
	b.exec(`select pg_create_logical_replication_slot('another', 'pgoutput')`)
	spanning := *b
	late := *b
	spanning.sql = b.connect()
	late.sql = b.connect()
	late.exec(`begin isolation level repeatable read; select 1`) // it will see no checkpoint
	spanning.exec(`begin`)
	ids := spanning.emitMany(1)
	b.start(noWindow)
	testenv.Eventually(t, "the unfinished slot", func() bool { return b.count(`select count(*) from pg_replication_slots`) == 2 })
	ids = append(ids, b.emitMany(1)...)
	spanning.exec(`commit`)
	b.requireStream(ids)

	ids = append(ids, late.emitMany(1)...)
	late.exec(`commit`)
	b.requireStream(ids)
}

func TestEmittedEventsSurviveARotation(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	spy := b.spy()
	r := b.streaming(noWindow)
	release := b.holdRecording()
	ids := b.emitMany(2)
	b.requireStream(ids)
	b.killUnrecorded(r, release)
	for range 2 {
		b.exec(`select outbox_relay_rotate_secret()`)
		ids = append(ids, b.emitMany(2)...)
	}
	r = b.streaming(noWindow)
	b.requireStream(ids)
	if n := b.count(`select count(*) from pg_logical_slot_peek_changes($1, null, null) where data like '%secret[bytea]%'`, spy); n > 0 {
		t.Errorf("logical decoding shows the secret %d times", n)
	}

	// The running relay stops accepting a secret when its time is over.
	b.exec(`alter table outbox_relay_secret replica identity full; create temp table leaked as select secret from outbox_relay_secret;
		select outbox_relay_rotate_secret(); create temp table present as select secret from outbox_relay_secret;
		update outbox_relay_secret set retired = jsonb_set(retired, '{0,until}', to_jsonb(now()))`)
	b.exec(`update outbox_relay_secret set secret = (table leaked); select outbox_emit('order', 'forged', '{}'); update outbox_relay_secret set secret = (table present)`)
	r.WaitLog("ignored a request")
	b.requireStream(append(ids, b.emitMany(1)...))
}

func TestEmittedEventsSurviveTheirTable(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	requireLeaves(t, b.streaming())
	ids := b.emitMany(2)
	b.exec(`drop table events cascade`)
	b.migrate()
	b.grant()
	ids = append(ids, b.emitMany(1)...)
	b.streaming()
	b.requireStream(ids)
}

func TestDeferredEventsWaitForAPrivilege(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	b.serveMetrics()
	deferred := b.emitMany(1)
	b.exec(`revoke execute on function outbox_relay_emit_deferred from ` + testenv.RelayName)
	b.streaming()
	b.awaitMetric(`outbox_relay_tables_blocked{reason="deferred"}`, 1)
	ids := b.insert(1)
	b.requireStream(ids)
	b.startCommand("wait").WaitLog("wait in outbox_relay_deferred")
	b.grant()
	b.requireStream(append(ids, deferred...))
}

func TestEmitRefusesAnEventThatNoStreamTakes(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	_, err := b.sql.Exec(t.Context(), `select outbox_emit('order', 'placed', '{}', aggregate_id => repeat(repeat('x', 1 << 20), 65))`)
	if !postgres.HasCode(err, pgerrcode.ProgramLimitExceeded) {
		t.Errorf("got %v", err)
	}
}
