package e2e

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/ops/locate"
	"outbox-relay/internal/ops/verify"
	"outbox-relay/internal/test/testenv"
)

// This file tests what the commands say about a relay that follows rows.

const scheduleTable = `create table box (id serial primary key, payload jsonb default '{}', made timestamptz default now(), due timestamptz, sent timestamptz)`

func setupSchedule(t *testing.T, create string, variables ...string) guest {
	t.Helper()
	t.Parallel()
	g := setupGuest(t, create, append([]string{"FOLLOW=rows", "COLUMN_DUE_AT=due", "COLUMN_CREATED_AT=made", "COLUMN_PUBLISHED_AT=sent"}, variables...)...)
	g.serveMetrics()
	g.migrate()
	return g
}

func (b *bundle) countRows() ops.RowsStatus {
	b.Helper()
	var status ops.Status
	b.runForJSON(0, &status, "status")
	return status.Rows
}

func (b *bundle) get(path string) string {
	b.Helper()
	response, err := http.Get("http://" + b.env["OUTBOX_HTTP_ADDR"] + path)
	b.must(err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	b.must(err)
	return string(text)
}

func (b *bundle) findCheck(name string) ops.Check {
	b.Helper()
	var diagnosis ops.Diagnosis
	b.runForJSON(0, &diagnosis, "doctor")
	for _, c := range diagnosis.Checks {
		if c.Name == name {
			return c
		}
	}
	b.Fatalf("doctor has no check %s", name)
	return ops.Check{}
}

// runEach runs statements one by one, as psql does.
func (b *bundle) runEach(statements string) {
	b.Helper()
	for statement := range strings.SplitSeq(statements, "; ") {
		b.exec(statement)
	}
}

func TestScheduledRows(t *testing.T) {
	testenv.CI(t)
	g := setupSchedule(t, scheduleTable)
	g.exec(`insert into box (made, due) values ('2020-01-01', '2100-01-01 00:00+00'), ('2020-01-01', 'infinity'), ('2020-01-01', now() - interval '1 min')`)
	if rows := g.countRows(); *rows.Scheduled != 2 || *rows.Pending != 1 || *rows.LagSeconds < 60 || *rows.LagSeconds > 3600 {
		t.Errorf("%d rows are scheduled, and %d are pending for %f s", *rows.Scheduled, *rows.Pending, *rows.LagSeconds)
	}
	g.streaming()
	g.requireNothingWrong()
	requireWords(t, g.output("status"), "scheduled 2", "no pending row was found")
	testenv.Eventually(t, "the gauge", func() bool { return strings.Contains(g.get("/metrics"), "outbox_relay_rows_scheduled 2\n") })
	requireWords(t, g.get("/api/status"), `"scheduled":2`)
	requireWords(t, g.get("/api/show?id=1"), "scheduled, in public.box", "2100-01-01T00:00:00Z")
	requireWords(t, g.output("show", "2", "--json"), `"state": "scheduled"`)
	g.requireNotJudged(g.requireFindings(""), verify.Scheduled, 2)
	g.expect(0, "No findings", "verify --repair --yes --from 2019-01-01", g.asOwner())
	g.expect(0, "2 rows are not due, and left out", "replay --yes --all", g.asOwner())
	if last := g.last(); last != 2 {
		t.Fatalf("the stream has %d messages, want the row that is due and its replay", last)
	}

	missing := g.findCheck("sweep")
	requireWords(t, missing.State+" "+missing.Found, "warning", "are published up to ")
	g.exec(missing.SQL)
	if c := g.findCheck("sweep"); c.State != "ok" {
		t.Errorf("with its index, doctor says %+v", c)
	}
	g.exec(`update box set due = now() where id = 1`)
	g.requireNothingWrong()
	if g.last() != 3 || g.metric("outbox_relay_events_swept_total") == 0 {
		t.Errorf("after wait, the stream has %d messages", g.last())
	}
	requireWords(t, g.output("show", "1"), "sequence 3 of")
	g.requireNotJudged(g.requireFindings(""), verify.WithoutRow, 0)
}

// An old row that is pending again is not among the newest, and BACKFILL=false doesn't excuse it.
func TestRowWithSeveralMessages(t *testing.T) {
	testenv.CI(t)
	g := setupSchedule(t, scheduleTable, "BACKFILL=false")
	g.exec(`insert into box (made, sent) select '2020-01-01', '2020-01-01' from generate_series(1, 11000)`)
	g.streaming()
	g.exec(`insert into box (id, payload) values (0, '1')`)
	for i, payload := range []string{"1", "2", "2"} {
		if i > 0 {
			g.exec(`update box set sent = null, payload = $1 where id = 0`, payload)
		}
		g.runToEnd(0, "wait")
		if g.last() != uint64(i+1) {
			t.Fatalf("after wait, the stream has %d messages, want %d", g.last(), i+1)
		}
	}
	g.requireNotJudged(g.requireFindings(""), verify.WithoutRow, 0)
	messages := g.messages()
	for id, sequence := range map[string]uint64{"0": 3, messages[1].id: 2} {
		var found locate.Result
		g.runForJSON(0, &found, "show", id)
		if found.Events[0].Message == nil || found.Events[0].Message.Sequence != sequence {
			t.Errorf("show %s has %+v, want sequence %d", id, found.Events[0].Message, sequence)
		}
	}
	g.expect(0, "is done with 1 row", "replay --yes --id "+messages[1].id, g.asOwner())
	g.republish(messages[2])
	g.requireFindings("twice 0")
}

func TestCancelledRowsAreNoFindings(t *testing.T) {
	testenv.CI(t)
	g := setupSchedule(t, scheduleTable)
	g.streaming()
	for _, change := range []string{"sent = now()", "due = 'tomorrow'", "payload = '1'"} {
		g.exec(`begin; insert into box default values; update box set ` + change + ` where id = lastval(); commit`)
	}
	// The application marks a row before it is due: that time is still to come, or it has passed.
	g.exec(`insert into box (due) values ('infinity'), ('infinity');
		update box set sent = clock_timestamp() where id = 4; update box set sent = now() - interval '5 s', due = now() where id = 5`)
	g.requireNothingWrong()
	g.requireNotJudged(g.requireFindings(""), verify.Scheduled, 3)
	g.expect(0, "No findings", "verify --repair --yes", g.asOwner())
	g.requireIDs("3")
	if !strings.Contains(g.get("/metrics"), "outbox_relay_rows_not_sent_total{") {
		t.Error("the rows are not counted")
	}
}

// A poller's index has only NULL, so the sweep doesn't find a placeholder.
func TestRowThatTheSweepMisses(t *testing.T) {
	testenv.CI(t)
	g := setupSchedule(t, scheduleTable+`; create index on box (due) where sent is null`)
	g.streaming()
	g.exec(`insert into box (due) values (null), (null)`)
	g.requireNothingWrong()
	g.exec(`update box set sent = 'epoch', due = case id when 2 then 'infinity'::timestamptz end`)
	g.requirePassed("1 row is pending although the relay has passed it: the sweep", g.asOwner())
}

func TestScheduledRowsInPartitionsWithDelete(t *testing.T) {
	testenv.Full(t)
	g := setupSchedule(t, `create table box (id serial primary key, payload jsonb default '{}', made timestamptz default now(), due bigint) partition by hash (id);
		create table box_0 partition of box for values with (modulus 2, remainder 0);
		create table box_1 partition of box for values with (modulus 2, remainder 1)`, "COLUMN_PUBLISHED_AT=", "AFTER_PUBLISH=delete")
	g.exec(g.findCheck("sweep").SQL)
	g.streaming()
	g.exec(`insert into box (due) select 4102444800000 from generate_series(1, 200000)`)
	g.requireNothingWrong()
	if rows := g.countRows(); rows.Exact || *rows.Scheduled < 180_000 || *rows.Scheduled > 220_000 || *rows.Pending != 0 {
		t.Errorf("%d rows are scheduled, and %d pending", *rows.Scheduled, *rows.Pending)
	}
	g.exec(`update box set due = 0 where id <= 3`)
	g.runToEnd(0, "wait")
	if g.last() != 3 || g.count(`select count(*) from box where id <= 3`) != 0 || g.findCheck("sweep").State != "ok" {
		t.Errorf("after wait, the stream has %d messages", g.last())
	}
	requireWords(t, g.output("show", "1"), "none found", "sequence 1 of")
	requireWords(t, g.output("show", "4"), "scheduled, in", "2100-01-01T00:00:00Z")
	g.requireFindings("")
}

func TestScheduledRowsOfSeveralBuiltInTables(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupTenants(t, 1)
	b.forgetFailures()
	b.exec(`alter table events add due timestamptz; alter table tenant_1.events add due timestamptz`)
	b.env = b.with("FOLLOW=rows", "COLUMN_DUE_AT=due")
	b.migrate()
	b.runEach(b.findCheck("sweep").SQL)
	b.streaming()
	for _, table := range []string{"events", "tenant_1.events"} {
		b.exec(fmt.Sprintf(`insert into %s (aggregate_type, event_type, payload, due) values ('order', 'created', '{}', 'tomorrow'::timestamptz + '1 day')`, table))
	}
	b.requireNothingWrong()
	if rows := b.countRows(); *rows.Scheduled != 2 || b.findCheck("sweep").State != "ok" {
		t.Errorf("%d rows are scheduled", *rows.Scheduled)
	}
	b.exec(`update tenant_1.events set due = now()`)
	b.runToEnd(0, "wait")
	if b.last() != 1 {
		t.Fatalf("after wait, the stream has %d messages", b.last())
	}
	requireWords(t, b.output("show", b.messages()[0].id), "published, in tenant_1.events", "sequence 1 of")
	r := b.requireFindings("")
	b.requireNotJudged(r, verify.Scheduled, 1)
	b.requireNotJudged(r, verify.WithoutRow, 0)
}
