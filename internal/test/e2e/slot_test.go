package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// A slot can't be made before every open transaction has ended: the relay says
// which one it waits for, leaves at once when told to, and takes the slot up
// where it was left.
func TestSlotWaitsForAnOpenTransaction(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupOn(t, testenv.SeasonedPostgres(t, nil), testenv.NATSOptions{})
	application := b.connect()
	tx, err := application.Begin(t.Context())
	b.must(err)
	early := insert(b, tx, 1)
	r := b.start()
	r.WaitLog(fmt.Sprintf("pid=%d", application.PgConn().PID()))
	if code := r.Terminate(); code != 0 {
		t.Fatalf("exit code %d", code)
	}
	b.start()
	b.must(tx.Commit(context.Background()))
	testenv.Eventually(t, "a slot", func() bool {
		return b.count(`select count(*) from outbox_relay_checkpoints where phase = 'streaming'`) == 1
	})
	ids := append(early, b.insert(3)...) // from before the slot, and through it
	b.requireStatus("published", ids)
	b.requireStream(ids)
}

// While the creation of the slot waits for a transaction, somebody alters the table. Postgres can't detect it if the slot
// then waits for that, that for a lock of the relay, and every insert for both.
func TestTableIsAlteredWhileTheSlotIsCreated(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupOn(t, testenv.SeasonedPostgres(t, nil), testenv.NATSOptions{})
	ids := b.insert(3)
	tx, err := b.connect().Begin(t.Context())
	b.must(err)
	_, err = tx.Exec(t.Context(), `create table other ()`)
	b.must(err)
	r := b.start()
	r.WaitLog("the slot still waits for an open transaction")
	altered := make(chan error, 1)
	alter := b.connect()
	go func() {
		_, err := alter.Exec(context.Background(), `alter table events add column note text`)
		altered <- err
	}()
	testenv.Eventually(t, "the table altered, or a wait for that", func() bool {
		return len(altered) == 1 || b.count(`select count(*) from pg_stat_activity where pid = $1 and wait_event_type = 'Lock'`, alter.PgConn().PID()) == 1
	})
	b.must(tx.Commit(context.Background()))
	testenv.Eventually(t, "the table altered", func() bool { return len(altered) == 1 })
	b.must(<-altered)
	r.WaitLog("msg=streaming")
	ids = append(ids, b.insert(3)...)
	b.requireStatus("published", ids)
	b.requireStream(ids)
	requireLeaves(t, r)
}

// A prepared transaction, which no backend has, is named like any other.
func TestSlotWaitsForAPreparedTransaction(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupOn(t, testenv.SeasonedPostgres(t, map[string]string{"max_prepared_transactions": "1"}), testenv.NATSOptions{})
	b.exec(`begin`)
	ids := b.insert(1)
	b.exec(`prepare transaction 'it''s forgotten'`)
	r := b.start()
	r.WaitLog(`COMMIT PREPARED 'it''s forgotten' or ROLLBACK PREPARED`)
	b.exec(`commit prepared 'it''s forgotten'`)
	b.requireStatus("published", ids)
	b.requireStream(ids)
	requireLeaves(t, r)
}

// The first start of two relays at once, and a start after kill -9 while the slot
// is being created, which its old walsender continues: both stand by.
func TestSlotIsBeingCreatedByAnother(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupOn(t, testenv.SeasonedPostgres(t, nil), testenv.NATSOptions{})
	application := b.connect()
	tx, err := application.Begin(t.Context())
	b.must(err)
	_, err = tx.Exec(t.Context(), `create table other ()`)
	b.must(err)
	first := b.start()
	testenv.Eventually(t, "the slot to be created", func() bool {
		return b.count(`select count(*) from pg_replication_slots where slot_name = $1`, b.slot()) == 1
	})
	second := b.start()
	second.WaitLog("standing by")
	first.Kill()
	third := b.start()
	third.WaitLog("standing by")
	b.must(tx.Commit(context.Background()))
	testenv.Eventually(t, "a relay that streams", func() bool {
		return b.count(`select count(*) from outbox_relay_checkpoints where phase = 'streaming'`) == 1
	})
	ids := b.insert(3)
	b.requireStatus("published", ids)
	b.requireStream(ids)
	requireLeaves(b, second)
	requireLeaves(b, third)
}

// A relay that died in its first start left a slot. The next one reads from it to see which rows it brings, and opens it again.
// If somebody advances the slot in between, or another relay has it, what was found doesn't count.
func TestSlotIsUsedBetweenTwoReadings(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "the slot may have missed events")
	t.Parallel()
	for says, meanwhile := range map[string]string{
		"the slot may have missed events":             `select pg_replication_slot_advance(slot, pg_current_wal_lsn()) from outbox_relay_checkpoints`,
		"the checkpoint was claimed by another relay": `update outbox_relay_checkpoints set epoch = epoch + 1`,
	} {
		t.Run(says, func(t *testing.T) {
			t.Parallel()
			b := setupOn(t, testenv.SeasonedPostgres(t, nil), testenv.NATSOptions{})
			requireLeaves(t, b.streaming())
			b.exec(`update outbox_relay_checkpoints set phase = 'creating', commit_lsn = '0/0', ordinal = 0, confirmed_lsn = '0/0'`)
			ids := b.insert(2)
			server := fmt.Sprintf("127.0.0.1:%d", b.cluster.Port())
			proxy := testenv.NewProxy(t, server)
			proxy.Delay(100 * time.Millisecond) // so that opening the slot again takes its time
			r := b.start("POSTGRES_URL=" + strings.Replace(b.url, server, proxy.Addr(), 1))
			for _, active := range []bool{true, false} {
				testenv.Eventually(t, fmt.Sprintf("a slot with active = %t", active), func() bool {
					return b.count(`select count(*) from pg_replication_slots where slot_name = $1 and active = $2`, b.slot(), active) == 1
				})
			}
			proxy.Stall(true)
			ids = append(ids, b.insert(3)...)
			b.exec(meanwhile)
			proxy.Delay(0)
			proxy.Stall(false)
			r.WaitLog(says)
			b.requireStatus("published", ids)
			requireLeaves(t, r)
		})
	}
}
