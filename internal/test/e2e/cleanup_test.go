package e2e

import (
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

const (
	lostReport = "were never published"
	keptReport = "outbox_relay_leftovers keeps"
)

// cleanupShapes are tables whose rows don't show that they are parked.
var cleanupShapes = map[string]struct{ create, variables string }{
	"keep":   {`create table box (id serial primary key, meta jsonb, payload text)`, "AFTER_PUBLISH=keep"},
	"delete": {`create table box (id serial primary key, meta jsonb, payload text)`, "AFTER_PUBLISH=delete"},
	"mark":   {`create table box (id serial primary key, meta jsonb, payload text, sent timestamptz)`, "COLUMN_PUBLISHED_AT=sent"},
	"partitions": {`create table box (id serial, meta jsonb, payload text, sent timestamptz, made timestamptz default now(), primary key (id, made)) partition by range (made);
		create table box_rest partition of box default`, "COLUMN_ID=id;COLUMN_PUBLISHED_AT=sent;COLUMN_CREATED_AT=made"},
	"keep without an index": {`create table box (id serial, meta jsonb, payload text)`, "COLUMN_ID=id;AFTER_PUBLISH=keep"},
}

// withParkedRow returns a running relay that has parked the row with the id 1.
func withParkedRow(t *testing.T, shape string) (guest, *testenv.Relay) {
	t.Helper()
	if shape != "keep" {
		testenv.OneVersion(t)
	}
	t.Parallel()
	s := cleanupShapes[shape]
	g := setupGuest(t, s.create, strings.Split("COLUMN_HEADERS=meta;"+s.variables, ";")...)
	g.migrate()
	r := g.streaming()
	g.exec(`insert into box (meta) values (` + badHeaders + `)`)
	g.awaitRows(1, "outbox_relay.outbox_relay_failures")
	return g, r
}

// The application's cleanup deletes a parked row. status reports that until its remedy is run.
func TestDeletedParkedRowIsReported(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "keep")
	t.Parallel()
	for shape := range cleanupShapes {
		t.Run(shape, func(t *testing.T) {
			g, _ := withParkedRow(t, shape)
			g.exec(`insert into box (meta) values (` + badHeaders + `)`)
			g.awaitRows(2, "outbox_relay.outbox_relay_failures")
			g.exec(`delete from box where id = 1`)
			remedy := g.remedyFor(lostReport)
			g.exec(remedy[strings.Index(remedy, "DELETE FROM"):])
			if out := g.expect(0, "1 row is parked", "status --json"); strings.Contains(out, lostReport) {
				t.Errorf("the report stays:\n%s", out)
			}
		})
	}
}

// A new row gets the id of a parked one. It is an event of its own, and the loss of the old one stays reported.
func TestFailureDoesNotPassToANewRow(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "keep")
	t.Parallel()
	for shape := range cleanupShapes {
		t.Run(shape, func(t *testing.T) {
			g, _ := withParkedRow(t, shape)
			g.exec(`truncate box restart identity; insert into box (meta) values ('[1]')`)
			g.awaitRows(1, "outbox_relay.outbox_relay_failures where failed_attempts = 1 and failed_reasons[1] like '%no% a JSON object'")
			g.exec(`delete from box; insert into box (id) values (1)`)
			g.requireIDs("1")
			g.awaitRows(0, "outbox_relay.outbox_relay_failures")
			g.awaitRows(2, "outbox_relay.outbox_relay_leftovers where not waiting and id like '1@%'")
			if out := g.expect(0, keptReport+" 2 rows", "status --json"); !strings.Contains(out, `"failed": 0`) {
				t.Errorf("the new row is failed:\n%s", out)
			}
		})
	}
}

// The slot doesn't deliver the new row, so the backfill must not take it for the parked one.
func TestFailureDoesNotHideANewRowFromTheBackfill(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for shape, cleanup := range map[string]string{"mark": "truncate box", "partitions": "delete from box"} {
		t.Run(shape, func(t *testing.T) {
			g, r := withParkedRow(t, shape)
			requireLeaves(t, r)
			g.dropSlot()
			g.exec(cleanup + `; insert into box (id) values (1)`)
			g.streaming()
			g.requireIDs("1")
			g.expect(0, keptReport+" 1 row", "status --json")
		})
	}
}

// An operator has parked an event by hand. That lets a relay that halts pass this event, and no later one with its id.
func TestParkingDoesNotPassToANewRow(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, "", "ON_REJECT=halt")
	g.migrate()
	requireLeaves(t, g.streaming())
	g.exec(`insert into box (meta) values (` + badHeaders + `)`)
	g.expect(0, "", "park 1")
	r := g.streaming()
	g.expect(0, "", "wait")
	g.awaitRows(0, "outbox_relay.outbox_relay_leftovers")
	g.exec(`truncate box restart identity; insert into box (meta) values (` + badHeaders + `)`)
	requireEnd(t, r, 1, "park 1")
}

// Each table has a row 1, and only one of them is replaced. Retention removes the new row, and not the report.
func TestLostRowOfSeveralTables(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `create schema t1; create table t1.box (like box including all)`, "TABLE=box,t*.box", "SUBJECT=events.{schema}", "RETENTION=1h")
	g.migrate()
	r := g.streaming()
	g.exec(`insert into t1.box (id, meta) values (1, ` + badHeaders + `); insert into box (id, meta) values (1, ` + badHeaders + `)`)
	g.awaitRows(2, "outbox_relay.outbox_relay_failures")
	g.exec(`update t1.box set state = 'Done', sent = '2020-01-01'`)
	g.expect(0, lostReport, "status --json")
	requireLeaves(t, r)
	g.streaming()
	g.awaitRows(0, "t1.box")
	g.expect(0, lostReport, "status --json")
	g.exec(`insert into t1.box (id) values (1)`)
	g.awaitRows(1, "t1.box where state = 'Sent'")
	g.awaitRows(1, `outbox_relay.outbox_relay_leftovers where id like '"t1"."box":1@%'`)
	g.awaitRows(1, "outbox_relay.outbox_relay_failures where outbox = 'box'::regclass")
}

// Two parked events have the same id and no row, and a third one's row is locked. None takes the record of another.
func TestKeptEventDoesNotPassToANewRow(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, "")
	g.migrate()
	r := g.streaming()
	for i, payload := range []string{"first", "second"} {
		g.exec(`insert into box (id, meta, payload) values (1, ` + badHeaders + `, '` + payload + `'); delete from box`)
		g.awaitRows(i+1, "outbox_relay.outbox_relay_leftovers where not waiting and event is not null")
	}
	requireLeaves(t, r)
	g.exec(`insert into box (id) values (1)`)
	locker := g.connect()
	_, err := locker.Exec(t.Context(), `begin; select from box for update`)
	g.must(err)
	g.streaming()
	g.awaitRows(1, "outbox_relay.outbox_relay_leftovers where waiting")
	g.must(locker.Close(t.Context()))
	g.awaitRows(1, "box where state = 'Sent'")
	g.awaitRows(2, "outbox_relay.outbox_relay_leftovers where event ->> 'payload' in ('first', 'second')")
}

// The relay was away, so it finds the new row when it parks the earlier events.
func TestReplacedBeforeItIsParked(t *testing.T) {
	testenv.CI(t)
	g := setupTextbook(t, "")
	g.migrate()
	requireLeaves(t, g.streaming())
	for _, headers := range []string{badHeaders, badHeaders, "null"} {
		g.exec(`truncate box restart identity; insert into box (meta) values (` + headers + `)`)
	}
	g.streaming()
	g.awaitRows(1, "box where state = 'Sent'")
	g.requireIDs("1")
	g.expect(0, keptReport+" 2 rows", "status --json")
}

// A row can be parked after the command has listed it for a replay. If it is mended, the replay publishes it, which is no loss.
func TestReplayedParkedRowIsNoLoss(t *testing.T) {
	testenv.CI(t)
	g, _ := withParkedRow(t, "mark")
	g.exec(`update box set meta = null`)
	g.exec(`select outbox_relay.outbox_relay_ask('box', '{"replay": "run", "ids": ["1"]}')`)
	g.awaitRows(1, "box where sent is not null")
	if stored := g.messages(); len(stored) != 1 || !strings.HasPrefix(stored[0].id, "1:") {
		t.Errorf("the stream has %v", stored)
	}
	g.expect(0, "Nothing is wrong.", "status")
}
