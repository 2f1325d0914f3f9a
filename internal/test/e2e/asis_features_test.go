package e2e

import (
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

const textbookTable = `create table box (id serial primary key, n int, meta jsonb, payload varchar(100) default '{}', state varchar(10) default 'New', sent timestamp)`

var textbookVariables = []string{"COLUMN_HEADERS=meta", "COLUMN_STATUS=state", "COLUMN_PUBLISHED_AT=sent", "STATUS_PENDING=New,Again", "STATUS_PUBLISHED=Sent,Done"}

// managedLayout undoes them.
var managedLayout = []string{"TABLE_LAYOUT=managed", "COLUMN_STATUS=", "COLUMN_PUBLISHED_AT=", "STATUS_PENDING=", "STATUS_PUBLISHED="}

// setupTextbook is for a parallel test that runs on one version of Postgres. more is SQL that follows CREATE TABLE.
func setupTextbook(t *testing.T, more string, variables ...string) guest {
	t.Helper()
	testenv.OneVersion(t)
	t.Parallel()
	return setupGuest(t, textbookTable+";"+more, slices.Concat(textbookVariables, variables)...)
}

func (g guest) requireIDs(ids string) []message {
	g.Helper()
	return g.requireStream(strings.Fields(ids))
}

func TestAsIsStatuses(t *testing.T) {
	testenv.CI(t)
	const insert = `insert into box (state) values ('Done'), ('pending'), ('Again'), (null)`
	g := setupTextbook(t, insert)
	g.migrate()
	g.streaming().WaitLog("rows with an unknown status are not published")
	g.exec(insert + `; update box set state = 'New' where id = 1; insert into box default values`)
	g.requireIDs("3 4 7 8 9")
	g.awaitRows(1, "outbox_relay.outbox_relay_skipped where id = '6'")
	g.expect(1, "OUTBOX_STATUS_PENDING", "doctor")

	// A replay marks the pending row, and leaves the published one alone.
	g.expect(2, "OUTBOX_COLUMN_CREATED_AT", "replay --to 2020-01-01 --yes")
	g.expect(0, "", "replay --id 1 --id 5 --id 01 --run r --yes")
	g.requireIDs("3 4 7 8 9 1:r 5:r")
	g.awaitRows(2, "box where id = 1 and state = 'Sent' or id = 5 and state = 'Done' and sent is null")
	g.awaitRows(1, "outbox_relay.outbox_relay_checkpoints where others_marked_at is null")
}

func TestAsIsHousekeeping(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, `insert into box (state, sent) select 'Done', '2020-01-01' from generate_series(1, 450)`, "RETENTION=1h", "RETRY_BACKOFF=1s")
	g.migrate()
	g.exec(`insert into box default values`)
	g.expect(0, "", "park 451")
	g.streaming().WaitLog("retrying failed events")
	g.requireIDs("451")
	g.awaitRows(1, "box")
	g.awaitRows(1, "box where state = 'Sent'")
}

func TestAsIsLockedRowsAndHalt(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, `insert into box (meta) values (null), (`+badHeaders+`)`, "STATUS_FAILED=Bad")
	g.migrate()
	g.expect(1, "park 2", "run", "ON_REJECT=halt")
	g.exec(`insert into box default values`)
	locker := g.connect()
	_, err := locker.Exec(t.Context(), `begin; select from box where id > 1 for update`)
	g.must(err)
	g.streaming()
	g.awaitRows(2, "outbox_relay.outbox_relay_leftovers")
	g.must(locker.Close(t.Context()))
	g.awaitRows(3, "box where state = case id when 2 then 'Bad' else 'Sent' end")
	g.awaitRows(1, "outbox_relay.outbox_relay_failures where failed_reasons[1] like '%Nats-Msg-Id%'")
	g.requireIDs("1 3")
}

func TestAsIsColumnsChangeUnderTheRelay(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, `create type state as enum ('New', 'Again', 'Sent', 'Done')`)
	g.migrate()
	g.streaming()
	for i, change := range []string{
		`add column more text; insert into box default values`,
		`alter id type bigint, alter payload type text, alter sent type timestamptz; insert into box (id) values (5000000000)`,
		`alter state drop default, alter state type state using state::state; insert into box default values`,
		`alter id type text; insert into box (id) values ('x')`,
	} {
		g.exec(`alter table box ` + change)
		g.awaitRows(i+1, "box where state::text = 'Sent'")
	}
	g.requireIDs("1 5000000000 2 x")
}

// A row in WAL lacks a column that was added, and configured, later.
func TestAsIsPayloadColumnIsAdded(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, "", "PAYLOAD_COLUMNS=id")
	g.migrate()
	g.streaming().Terminate()
	g.exec(`insert into box default values; alter table box add column more boolean default true`)
	g.streaming("PAYLOAD_COLUMNS=id,more")
	if got := string(g.requireIDs("1")[0].Data); got != `{"id":1,"more":true}` {
		t.Errorf("the payload is %s", got)
	}
}

func TestAsIsSeveralTables(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `create schema t1; create table t1.box (like box including all); insert into t1.box (id) values (1)`, "TABLE=box,t*.box", "SUBJECT=events.{schema}")
	g.migrate()
	g.streaming()
	g.exec(`insert into t1.box (id, meta) values (2, ` + badHeaders + `); insert into box (id) values (2)`)
	g.awaitRows(1, "box where state = 'Sent'")
	g.exec(`alter schema t1 rename to t2; update t2.box set meta = null`)
	g.awaitRows(1, `outbox_relay.outbox_relay_checkpoints where tables::text like '%"t2"%'`)
	g.expect(0, `"t2"."box":2`, "status")
	g.expect(0, "", "doctor")
	g.expect(0, "1 row is pending again", `retry "t2"."box":2`)
	g.requireIDs(`"t1"."box":1 2 "t2"."box":2`)
	g.awaitRows(2, "t2.box where state = 'Sent'")
}

func TestAsIsPrintedMigration(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, "", `SCHEMA="it's $$ {ours}"`)
	writer := g.role + "w"
	g.exec("create role " + writer)
	script := g.expect(0, "", "migrate --print --grant-relay "+g.role+" --grant-writer "+writer)
	g.exec(script)
	g.exec(script)
	g.expect(0, "nothing to migrate", "migrate", g.asOwner())
	g.exec(`set role ` + writer + `; insert into box (n) values (1) returning id; reset role`)
	g.streaming()
	g.awaitRows(1, "box where state = 'Sent'")
}

func TestAsIsSwitchNeedsADrop(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, `alter table box add aggregate_type text, add event_type text`)
	managed := append(slices.Clone(managedLayout), g.asOwner())
	g.expect(1, "outbox-relay init", "migrate", append(managed, "COLUMN_HEADERS=")...)
	g.expect(1, "outbox-relay init", "doctor", append(managed, "COLUMN_HEADERS=")...)
	g.migrate()
	g.streaming().Terminate()
	g.expect(1, "OUTBOX_SCHEMA=outbox_relay", "migrate", "SCHEMA=other", g.asOwner())
	g.expect(1, "does not exist", "run", "SCHEMA=other")
	g.expect(1, "OUTBOX_TABLE_LAYOUT=as-is", "migrate", managed...)
	g.awaitFreeSlot()
	g.expect(0, "dropped publication", "drop "+g.slot(), g.asOwner())
	g.expect(0, "", "migrate", managed...)
	g.expect(1, "OUTBOX_TABLE_LAYOUT=managed", "migrate", g.asOwner())
	g.exec(`create schema squatted authorization ` + g.role)
	g.expect(1, "owns schema squatted", "migrate", "SCHEMA=squatted", g.asOwner())
}

func TestAsIsAdoptADump(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `insert into box (meta) values (null), (`+badHeaders+`)`)
	g.env = g.with(g.asOwner())
	g.expect(0, "", "migrate")
	g.streaming().Terminate()
	to := guest{bundle: g.copiedByDump()}
	to.exec(`update box set meta = null; insert into box default values`)
	to.adopt(0, to.with())
	to.streaming()
	to.expect(0, "1 row is pending again", "retry --all")
	to.requireIDs("1 3 2")
}

func TestOldRowsStopTheFirstRun(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, `insert into box (sent) values (now()), (null)`)
	g.migrate()
	g.expect(1, "OUTBOX_BACKFILL=true", "doctor")
	g.expect(1, "1 pending rows", "run")
	g.awaitRows(0, "outbox_relay.outbox_relay_checkpoints")
	g.streaming("BACKFILL=true")
	g.requireIDs("1 2")
}

func TestOtherPublisherIsReported(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, "")
	g.migrate()
	g.serveMetrics()
	r := g.streaming()
	g.exec(`insert into box default values; update box set state = 'Done'`)
	r.WaitLog("somebody else marks rows")
	g.awaitMetric("outbox_relay_rows_marked_by_others_total", 1)
	g.awaitRows(1, "outbox_relay.outbox_relay_checkpoints where others_marked_at is not null")
	g.expect(0, "stop the poller", "status")
}

func TestDoctorChecksTheMapping(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `alter table box add constraint known check (state in ('New', 'Sent')), add constraint timed check (state <> 'Sent' or sent is not null)`)
	g.migrate()
	g.expect(1, "constraint known", "doctor", "STATUS_PUBLISHED=Done")
	g.expect(1, "constraint known", "doctor", "STATUS_FAILED=Bad")
	g.exec(`insert into box default values`)
	g.expect(0, "", "doctor")
	g.expect(1, "constraint timed", "doctor", "COLUMN_PUBLISHED_AT=")
	g.exec(`alter table box drop constraint box_pkey; insert into box (id) values (1)`)
	g.expect(1, "CREATE INDEX CONCURRENTLY", "doctor", "COLUMN_ID=id")
	g.expect(1, "have the same id", "doctor --json", "COLUMN_ID=id", "AFTER_PUBLISH=keep")
}

// The table has added columns, and NULL in each column that allows it.
func TestNullColumns(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, `alter table box add aggregate_type text, add event_type text, add created_at timestamptz, add page text, add edge text`, managedLayout...)
	g.expect(0, "", "migrate --grant-relay "+g.role+" --grant-writer "+g.role, g.asOwner())
	g.exec(`set role ` + g.role + `; insert into box (id, meta) values (default, null), (7, ` + badHeaders + `); reset role`)
	g.streaming()
	g.expect(0, "1 row is parked", "status")
	g.exec(`update box set meta = null`)
	g.expect(0, "", "retry 7")
	g.expect(0, "", "replay --all --run r --yes")
	g.requireIDs("1 7 1:r 7:r")
}
