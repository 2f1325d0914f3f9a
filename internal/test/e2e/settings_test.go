package e2e

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// These tests start a relay with other settings than its predecessor had.

const (
	changingBox = `create table box (id bigint primary key, other_id bigserial unique, payload text default '', tenant text default 't',
		state text default 'new', due timestamptz, sent timestamptz)`
	consentCommand = "adopt --publish-again --yes"
	oldRowsRefusal = "this start would publish old rows"
)

var newMarker = strings.Split(statusMarker, ";")

func setupChanging(t *testing.T, variables ...string) followed {
	t.Helper()
	t.Parallel()
	f := followed{setupGuest(t, changingBox, append([]string{"FOLLOW=rows", timedMarker, "COLUMN_ID=id"}, variables...)...), "box", "sent = null"}
	f.serveMetrics()
	f.migrate(newMarker...) // for the privilege on that column
	f.migrate()
	return f
}

// publishAndLeave lets a relay publish rows with these payloads, and stops it.
func (f followed) publishAndLeave(payloads ...string) {
	f.Helper()
	r := f.streaming()
	for i, payload := range payloads {
		f.upsert(i+1, payload)
	}
	f.requirePayloads(payloads...)
	requireLeaves(f, r)
}

// requireRefusal starts the relay three times, and returns the last error.
func (f followed) requireRefusal(words string, changes ...string) (log string) {
	f.Helper()
	for range 3 {
		f.awaitFreeSlot()
		r := f.start(changes...)
		requireEnd(f, r, 1, words)
		log = r.Logs()
	}
	return log
}

// runPrintedStatement runs the statement of a remedy.
func (f followed) runPrintedStatement(remedy string) {
	f.Helper()
	statement := regexp.MustCompile(`(UPDATE|DELETE FROM) "public"."box" [^;]*`).FindString(remedy)
	if statement == "" {
		f.Fatalf("no statement in %s", remedy)
	}
	f.exec(statement)
}

func TestNewMarkerPublishesNoRowAgain(t *testing.T) {
	testenv.CI(t)
	f := setupChanging(t)
	f.publishAndLeave("a", "b")
	f.upsert(3, "c")
	refusal := f.requireRefusal(`2 pending rows of table "public"."box" are published by the former marker "sent"`, append(newMarker, "PUBLISH_PENDING=true")...)
	f.expect(1, "old_rows", "doctor", newMarker...)

	requireLeaves(t, f.streaming()) // a rollback finds nothing changed
	f.awaitFreeSlot()
	f.runPrintedStatement(refusal)
	f.streaming(newMarker...)
	f.upsert(4, "d")
	f.env = f.with(newMarker...)
	f.requirePayloads("a", "b", "c", "d")
}

// The statement must not pass a failed row off as published, and the consent must name all that it lets out.
func TestNewMarkerNamesEachKindOfRows(t *testing.T) {
	testenv.CI(t)
	f := setupChanging(t, append(newMarker, "COLUMN_PUBLISHED_AT=", "STATUS_IGNORED=skipped", "COLUMN_DUE_AT=due")...)
	f.publishAndLeave("a")
	f.run(`insert into {} (id, state, due) values (2, 'skipped', null), (3, 'new', now() + '30 days')`)
	f.env = f.with("COLUMN_STATUS=", "STATUS_PENDING=", "STATUS_PUBLISHED=", "STATUS_FAILED=", "STATUS_IGNORED=", timedMarker, "COLUMN_DUE_AT=")
	f.migrate()
	for _, kind := range []string{"are published by", "are failed or ignored by", "are scheduled for later"} {
		f.expect(0, `1 pending rows of table "public"."box" `+kind, "adopt --publish-again --dry-run")
	}
	f.runPrintedStatement(f.requireRefusal(oldRowsRefusal))
	f.awaitRows(2, "box where sent is null and id > 1")
	f.awaitRows(1, "box where sent is not null")
}

func TestConsentCountsForOneChange(t *testing.T) {
	testenv.CI(t)
	f := setupChanging(t, "COLUMN_DUE_AT=due")
	r := f.streaming()
	schedule := func(id int) {
		f.run(fmt.Sprintf(`insert into {} (id, payload, due) values (%d, 'next month', now() + '30 days')`, id))
	}
	schedule(1)
	f.expect(0, "nothing to do", consentCommand)
	f.expect(0, "are scheduled for later", "adopt --publish-again --dry-run", "COLUMN_DUE_AT=")
	f.expect(1, "old_rows", "doctor", "COLUMN_DUE_AT=")
	f.expect(0, "Done", consentCommand, "COLUMN_DUE_AT=") // next to the old relay
	requireLeaves(t, r)
	requireLeaves(t, f.streaming()) // which may restart
	f.requireRefusal(oldRowsRefusal, append(newMarker, "COLUMN_DUE_AT=")...)
	r = f.streaming("COLUMN_DUE_AT=")
	testenv.Eventually(t, "the scheduled row", func() bool { return f.last() == 1 })
	requireLeaves(t, r)

	r = f.streaming()
	schedule(2)
	requireLeaves(t, r)
	f.requireRefusal("1 pending rows", "COLUMN_DUE_AT=")
}

func TestDroppedMarkerPublishesNoRowAgain(t *testing.T) {
	testenv.CI(t)
	f := setupChanging(t)
	f.publishAndLeave("a")
	f.exec(`alter table box drop column sent cascade`)
	f.env = f.with(append(newMarker, "COLUMN_PUBLISHED_AT=")...)
	f.migrate()
	f.run(`insert into {} (id, payload) values (2, 'b')`)
	f.requireRefusal(`1 pending rows of table "public"."box" are from the time of the marker "sent", which is gone`)
	f.run(`update {} set state = 'sent' where id = 1`)
	f.streaming()
	f.requirePayloads("a", "b")
}

// A migration gives old rows a new xmin.
func TestRewrittenRowsAreNotPublishedAgain(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "an update")
	t.Parallel()
	for name, c := range map[string]struct {
		migration string
		variables []string
	}{
		"an update":       {migration: `update box set tenant = 'u'`},
		"a rewrite":       {`alter table box alter tenant type varchar(9)`, []string{"AFTER_PUBLISH=delete"}},
		"a creation time": {`update box set due = '2020-01-01'`, []string{"AFTER_PUBLISH=delete", "COLUMN_CREATED_AT=due"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := setupChanging(t)
			f.publishAndLeave("a")
			f.exec(`alter table box drop column sent cascade`)
			f.exec(c.migration)
			f.env = f.with(slices.Concat(newMarker, c.variables, []string{"COLUMN_PUBLISHED_AT="})...)
			f.migrate()
			f.requireRefusal(`1 pending rows of table "public"."box" were written later, but may be from the time of the marker "sent"`)
		})
	}
}

// With inserts, a change publishes nothing by itself. A lost slot does, however much later.
func TestBackfillLeavesRowsOfFormerSettings(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, c := range map[string]struct{ before, after []string }{
		"keep":   {before: []string{"AFTER_PUBLISH=keep"}, after: []string{"AFTER_PUBLISH=mark"}},
		"marker": {after: newMarker},
		"any":    {before: []string{"AFTER_PUBLISH=keep", "STREAM_MODE=any"}, after: []string{"AFTER_PUBLISH=delete"}},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "keep" {
				testenv.Full(t)
			}
			f := setupChanging(t, append(c.before, "FOLLOW=inserts")...)
			f.declareStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events"}})
			f.publishAndLeave("a", "b")
			f.env = f.with(c.after...)
			f.migrate()
			r := f.streaming()
			r.WaitLog("old rows look pending")
			f.upsert(3, "c")
			testenv.Eventually(t, "the next event", func() bool { return f.last() == 3 })
			f.awaitStatusCommand("the relay has passed old rows: 2 pending rows")
			requireLeaves(t, r)
			requireLeaves(t, f.streaming())

			f.dropSlot()
			f.upsert(4, "d")
			refusal := f.requireRefusal(oldRowsRefusal + ": 2 pending rows")
			f.expect(1, "old_rows", "doctor")
			f.runPrintedStatement(refusal)
			f.streaming()
			f.requirePayloads("a", "b", "c", "d")
		})
	}
}

func TestKeptRowsStopTheFirstSweep(t *testing.T) {
	testenv.Full(t)
	f := setupChanging(t, "FOLLOW=inserts", "AFTER_PUBLISH=keep")
	f.publishAndLeave("a")
	f.upsert(2, "b")
	f.env = f.with("FOLLOW=rows", "AFTER_PUBLISH=mark")
	f.migrate()
	f.awaitFreeSlot()
	f.expect(1, "old_rows", "doctor")
	f.requireRefusal(oldRowsRefusal, "PUBLISH_PENDING=true")
	f.runPrintedStatement(f.requireRefusal("even those that were published with OUTBOX_AFTER_PUBLISH=keep"))
	f.streaming()
	f.requirePayloads("a", "b")
}

func TestCommandsNameAColumnThatIsMissing(t *testing.T) {
	testenv.Full(t)
	f := setupChanging(t)
	f.publishAndLeave("a")
	f.upsert(2, "b")
	for _, change := range []string{"COLUMN_PUBLISHED_AT=nope", "COLUMN_ID=nope", "COLUMN_DUE_AT=nope", "COLUMN_PAYLOAD=nope", "HEADER_COLUMNS=nope"} {
		for _, command := range []string{"status", "wait --timeout 1s", "verify", "show 1", "failed", "doctor", "replay --dry-run --id 1"} {
			r := testenv.StartRelay(t, f.with(change), strings.Fields(command)...)
			if r.Wait(time.Minute); strings.Contains(r.Logs(), "SQLSTATE") {
				t.Errorf("%s with %s prints: %s", command, change, r.Logs())
			}
		}
	}
}

// crashWithUnrecorded kills a relay that has stored the events of a statement, and has recorded none.
func (f followed) crashWithUnrecorded(insert string, messages uint64) {
	f.Helper()
	r := f.streaming()
	release := f.holdRecording()
	f.run(insert)
	testenv.Eventually(f, "the messages", func() bool { return f.last() == messages })
	f.killUnrecorded(r, release)
}

func TestCrashAndThenAnotherMessage(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, c := range map[string]struct {
		variables []string
		change    string
		want      []string
	}{
		"rows":    {nil, "HEADER_COLUMNS=tenant", []string{"a", "b", "edited"}},
		"delete":  {[]string{"AFTER_PUBLISH=delete"}, "HEADER_COLUMNS='2':release", []string{"a", "b", "edited"}},
		"inserts": {[]string{"FOLLOW=inserts"}, "PAYLOAD_COLUMNS=id,payload", []string{"a", "b"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := setupChanging(t, c.variables...)
			f.crashWithUnrecorded(`insert into {} (id, payload) values (1, 'a'), (2, 'b')`, 2)
			f.run(`update {} set payload = 'edited' where id = 2`)
			f.env = f.with(c.change)
			r := f.streaming()
			f.requirePayloads(c.want...)
			requireNotLogged(t, r, "ids of different events")
		})
	}
}

// A row that is locked when its event is stored gets its outcome later. A row of a savepoint has another xmin than its transaction.
func TestOutcomeWaitsAcrossAnotherMessage(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for variables, pending := range map[string]string{
		"FOLLOW=inserts AFTER_PUBLISH=delete": "box",
		"FOLLOW=inserts AFTER_PUBLISH=mark":   "box where sent is null",
		"FOLLOW=rows AFTER_PUBLISH=delete":    "box",
	} {
		t.Run(variables, func(t *testing.T) {
			f := setupChanging(t, strings.Fields(variables)...)
			requireLeaves(t, f.streaming())
			f.run(`begin; insert into {} (id, payload) values (1, 'a'); savepoint orm; insert into {} (id, payload) values (2, 'b'); commit`)
			unlock := f.holdOpen(`select from box for update`)
			r := f.streaming()
			f.awaitRows(2, "outbox_relay.outbox_relay_leftovers")
			requireLeaves(t, r)
			unlock("")
			f.env = f.with("HEADER_COLUMNS=tenant")
			f.streaming()
			f.awaitRows(0, "outbox_relay.outbox_relay_leftovers")
			if n := f.count("select count(*) from " + pending); n > 0 {
				t.Errorf("%d published rows are still pending", n)
			}
			f.requirePayloads("a", "b")
		})
	}
}

// setupCrashAfterAnUnknownStatus lets a relay pass over row 1, publish row 2, and crash. A work queue's consumer takes the message.
func setupCrashAfterAnUnknownStatus(t *testing.T) followed {
	f := setupChanging(t, newMarker...)
	f.createWorkQueue()
	f.crashWithUnrecorded(`insert into {} (id, state) values (1, 'queued'), (2, 'new')`, 1)
	f.consume(1)
	return f
}

func TestNewPendingStatusMarksNoUnsentRow(t *testing.T) {
	testenv.CI(t)
	f := setupCrashAfterAnUnknownStatus(t)
	f.awaitFreeSlot()
	requireEnd(t, f.start("STATUS_PENDING=new,queued"), 1, "another marker")
	f.awaitRows(1, "box where state = 'queued'")
}

// Gone messages are counted off against the events, so both relays must take the same inserts for events.
func TestCrashAndThenOtherEvents(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "stream end")
	const change = "STATUS_PENDING=new,queued"
	t.Parallel()
	for name, c := range map[string]struct {
		remedy func(followed)
		want   []string
	}{
		"former variables": {func(f followed) {
			r := f.streaming()
			f.expect(1, "'queued'", "wait") // it reports the row that these variables don't know
			requireLeaves(f, r)
		}, []string{"1"}},
		"stream end": {func(f followed) {
			f.expect(0, "Done", "adopt --stream-end --yes", change)
		}, []string{"1", "2"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := setupCrashAfterAnUnknownStatus(t)
			if log := f.requireRefusal("another marker", change); strings.Contains(log, "count as stored") {
				t.Errorf("the refused start has counted events: %s", log)
			}
			f.awaitFreeSlot()
			f.expect(1, "another marker", "doctor", change)
			f.awaitRows(1, "box where state = 'queued'")
			f.awaitFreeSlot()
			c.remedy(f)
			f.streaming(change)
			f.awaitRows(2, "box where state = 'sent'")
			var got []string
			for _, m := range f.messages() {
				got = append(got, m.Header.Get("ce-id"))
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("the queue has %v, want %v", got, c.want)
			}
		})
	}
}

func TestCrashAndThenOtherIDs(t *testing.T) {
	testenv.Full(t)
	f := setupChanging(t, "FOLLOW=inserts")
	f.crashWithUnrecorded(`insert into {} (id, payload) values (7, 'a')`, 1)
	requireEnd(t, f.start("COLUMN_ID=other_id"), 1, "another OUTBOX_COLUMN_ID")
	f.streaming()
	f.requirePayloads("a")
}
