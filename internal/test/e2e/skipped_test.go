package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

func TestUnverifiedEventsAreKept(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	requireLeaves(t, b.streaming())
	unverified := b.emitMany(2)
	b.exec(`select outbox_relay_ask('events', '{"replay": "again", "ids": ["1"]}')`)
	b.exec(`truncate outbox_relay_secret; insert into outbox_relay_secret (since) values ('epoch')`)
	ids := b.emitMany(1)
	b.streaming()
	b.requireStream(ids)
	requireEnd(t, b.startCommand("wait"), 1, "can't be checked: 2, such as id "+unverified[0], "retries or replays")
	requireEnd(t, b.startCommand("status"), 0, unverified[0])
	requireEnd(t, b.startCommand("doctor"), 0, unverified[0])

	page, err := os.ReadFile("../../../docs/rare-faults.md")
	b.must(err)
	_, section, _ := strings.Cut(string(page), "\n## Skipped events\n")
	remedy := strings.TrimPrefix(strings.Split(section, "```")[1], "sql")
	b.exec(strings.NewReplacer("event_…", unverified[1], "'outbox_relay'", "'"+b.slot()+"'").Replace(remedy))
	b.requireStream(append(ids, unverified[1]))

	// The record is bounded, also over several writes, and the rest is counted.
	for range 2 {
		b.exec(`select pg_logical_emit_message(true, 'outbox_event:' || 'events'::regclass::oid, repeat('0', 64) || repeat(' ', size << 20))
			from unnest('{3, 3, 3, 5}'::int[]) as size`)
		b.requireStatus("published", b.insert(1))
	}
	if got := b.text(`select concat_ws(' ', sum(times), sum(length(body)) >> 20) from outbox_relay_skipped where reason = 'signature'`); got != "9 15" {
		t.Errorf("skips and kept MiB: %s", got)
	}
}

// An event that a later session can't verify keeps its number, or the rows after it would seem to be recorded.
func TestUnverifiedEventKeepsItsPosition(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	r := b.streaming("ON_REJECT=halt")
	b.exec(`begin`)
	ids := b.emitMany(2)
	bad := b.text(`insert into events (aggregate_type, event_type, payload, headers) values ('order', 'placed', '{}', '{"ce-id": "no"}') returning id`)
	ids = append(ids, b.insert(1)...)
	b.exec(`commit`)
	requireEnd(t, r, 1, bad)
	b.exec(`truncate outbox_relay_secret; insert into outbox_relay_secret (since) values ('epoch')`)
	b.streaming()
	b.requireStream(append(ids, b.insert(1)...))
}

func TestUnknownStatusIsReported(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	b.exec(`alter table events drop constraint events_status_check, disable trigger on_events_create`)
	const insert = `insert into events (id, status, aggregate_type, event_type, payload, created_at) values ($1, $2, 'order', 'placed', '{}', now())`
	b.exec(insert, "z-before-the-slot", "new")
	b.serveMetrics()
	b.streaming()
	b.exec(insert, "z-imported", "published")
	b.exec(insert, "z-skipped", "Pending")
	b.exec(`delete from events where id = 'z-skipped'`)
	requireEnd(t, b.startCommand("wait"), 1, "unknown status: 1, such as id z-skipped", "'new'")
	b.awaitMetric(`outbox_relay_skipped_total{reason="status"}`, 2)
	requireEnd(t, b.startCommand("status"), 0, "z-skipped", "'new'")
	requireEnd(t, b.startCommand("doctor"), 1, "z-skipped", "'new'")

	b.exec(`delete from outbox_relay_skipped; update events set status = 'failed' where status = 'new'`)
	requireEnd(t, b.startCommand("retry", "z-before-the-slot"), 0)
	b.requireStream([]string{"z-before-the-slot"})
	requireEnd(t, b.startCommand("doctor"), 0)
}

func TestWaitChecksTablesAndRows(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	b.env["OUTBOX_TABLE"] = "public.events,tenant_*.events"
	b.exec(`create schema tenant_b; create table tenant_b.events as select * from events limit 2`)
	b.serveMetrics()
	b.streaming()
	b.awaitMetric(`outbox_relay_tables_blocked{reason="unpublished"}`, 1)
	ids := b.insert(1)
	b.requireStatus("published", ids)
	b.exec(`update events set status = 'pending' where id = $1`, ids[0]) // the slot doesn't deliver this
	waiting := b.startCommand("wait")
	waiting.WaitLog("1 row is pending although")
	b.exec(`delete from events where id = $1`, ids[0])
	requireEnd(t, waiting, 1, `not published: "tenant_b"."events"`)
}

func TestReadOnlyDefaultIsDrainedAndReported(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	ids := b.insert(3)
	b.exec(`alter database ` + postgres.Quote(b.database()) + ` set default_transaction_read_only = on`)
	const report = "default_transaction_read_only is on"
	b.streaming().WaitLog(report)
	end := b.text(`select pg_current_wal_lsn()::text`)
	b.requireStatus("published", append(ids, b.insert(1)...))
	testenv.Eventually(t, "the slot to advance", func() bool {
		return b.count(`select count(*) from pg_replication_slots where slot_name = $1 and confirmed_flush_lsn > $2::text::pg_lsn`, b.slot(), end) == 1
	})
	requireEnd(t, b.startCommand("status"), 0, report)
	requireEnd(t, b.startCommand("doctor"), 0, report)
}

func TestRefusedRowsAreCountedApart(t *testing.T) {
	testenv.CI(t)
	b := setupLean(t)
	b.serveMetrics()
	b.exec(obstacles["a check constraint"].create)
	b.streaming()
	b.insert(6)
	b.awaitMetric("outbox_relay_rows_refused", 1)
	b.exec(`alter table events drop constraint not_five`)
	b.trying()
	b.awaitMetric("outbox_relay_rows_refused", 0)
}

func (b *bundle) awaitMetric(name string, want float64) {
	b.Helper()
	testenv.Eventually(b, fmt.Sprint(name, " to be ", want), func() bool { return b.metric(name) == want })
}
