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

// followed is an outbox whose rows the relay follows. Its table has the columns id, payload and due.
type followed struct {
	guest
	table   string
	pending string // an assignment, and a condition, for a pending row; empty: there is no marker
}

const (
	timedBox     = `create table box (id bigint primary key, payload text default '', due timestamptz, sent timestamptz); create index on box (due) where sent is null`
	timedMarker  = "COLUMN_PUBLISHED_AT=sent"
	statusMarker = "COLUMN_STATUS=state;STATUS_PENDING=new;STATUS_PUBLISHED=sent;STATUS_FAILED=bad"
)

// followedShapes are the tables on which each feature of following rows is tried.
var followedShapes = map[string]struct{ create, variables, table, pending string }{
	"time":   {timedBox, timedMarker, "box", "sent = null"},
	"delete": {`create table box (id bigint primary key, payload text default '', due timestamptz)`, "AFTER_PUBLISH=delete", "box", ""},
	"partitions in a time zone": {`create table box (id bigint primary key, payload text default '', due timestamptz, state text not null default 'new') partition by hash (id);
		create table box_0 partition of box for values with (modulus 2, remainder 0); create table box_1 partition of box for values with (modulus 2, remainder 1);
		do $$ begin execute format('alter database %I set timezone = ''Asia/Tokyo''', current_database()); end $$`, statusMarker, "box", "state = 'new'"},
	"second table": {timedBox + "; create table box2 (like box including all)", timedMarker + ";TABLE=box,box2", "box2", "sent = null"},
	"managed": {`create table box (id bigint primary key, aggregate_type text default 'a', event_type text default 'b', payload text default '', due timestamptz)`,
		"TABLE_LAYOUT=managed;COLUMN_ID=id", "box", "status = 'pending'"},
}

func setupFollowed(t *testing.T, shape string, variables ...string) followed {
	t.Helper()
	t.Parallel()
	s := followedShapes[shape]
	f := followed{setupGuest(t, s.create, slices.Concat([]string{"FOLLOW=rows", "COLUMN_DUE_AT=due"}, strings.Split(s.variables, ";"), variables)...), s.table, s.pending}
	f.serveMetrics()
	f.migrate()
	return f
}

// eachFollowedShape runs a test on all shapes. All but one are in the tier full.
func eachFollowedShape(t *testing.T, test func(followed), variables ...string) {
	testenv.NotShort(t)
	t.Parallel()
	for shape := range followedShapes {
		t.Run(shape, func(t *testing.T) {
			if shape != "time" {
				testenv.Full(t)
			}
			test(setupFollowed(t, shape, variables...))
		})
	}
}

// run runs statements in one transaction, with the table's name in place of {}.
func (f followed) run(sql string) {
	f.Helper()
	f.exec(strings.ReplaceAll(sql, "{}", f.table))
}

// upsert makes a row pending with a payload.
func (f followed) upsert(id int, payload string) {
	f.Helper()
	f.run(fmt.Sprintf(`insert into {} (id, payload) values (%d, '%s') on conflict (id) do update set %s`, id, payload,
		strings.TrimSuffix("payload = excluded.payload, "+f.pending, ", ")))
}

// requirePayloads waits for messages with these payloads, and for the relay to be done.
func (f followed) requirePayloads(want ...string) []message {
	f.Helper()
	testenv.Eventually(f, fmt.Sprint(len(want), " messages"), func() bool { return f.last() >= uint64(len(want)) })
	f.expect(0, "", "wait")
	messages := f.messages()
	var got []string
	for _, m := range messages {
		got = append(got, string(m.Data))
	}
	if !slices.Equal(got, want) {
		f.Fatalf("the stream has %q, want %q", got, want)
	}
	return messages
}

func (f followed) awaitNotSent(reason string, rows float64) {
	f.Helper()
	f.awaitMetric(fmt.Sprintf("outbox_relay_rows_not_sent_total{reason=%q}", reason), rows)
}

func TestRowIsPublishedAsCommitted(t *testing.T) {
	eachFollowedShape(t, func(f followed) {
		r := f.streaming()
		f.run(`insert into {} (id) values (1); update {} set payload = 'filled' where id = 1`)
		f.run(`begin; savepoint orm; insert into {} (id) values (2); release orm; update {} set payload = 'saved' where id = 2;
			insert into {} (id, payload, due) values (3, 'deleted', now() + '1 day'); delete from {} where id = 3; commit`)
		f.run(`insert into {} (id, payload) values (4, 'postponed'); update {} set due = now() + '1 day' where id = 4`)
		f.run(`insert into {} (id, payload) values (5, 'first'); delete from {} where id = 5; insert into {} (id, payload) values (5, 'replaced')`)
		f.run(`insert into {} (id, payload) values (6, 'plain')`)
		messages := f.requirePayloads("filled", "saved", "replaced", "plain")
		versions := map[string]bool{}
		for _, m := range messages {
			versions[m.Header.Get("Outbox-Version")] = true
			if m.id != m.Header.Get("Nats-Msg-Id") || strings.Contains(m.id, "sweep") {
				f.Errorf("message %s doesn't come from the slot", m.id)
			}
		}
		if len(versions) != len(messages) || versions[""] {
			f.Errorf("the messages have the versions %v", versions)
		}
		f.awaitNotSent("scheduled", 2)
		if said := warnings(r); len(said) > 0 {
			f.Errorf("the relay warns: %q", said)
		}
	})
}

func TestCancelledAndDeletedRows(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "partitions in a time zone", "COLUMN_DUE_AT=")
	r := f.streaming()
	f.run(`insert into {} (id, payload) values (1, 'kept'), (2, 'cancelled'), (3, 'done'); update {} set state = 'bad' where id = 2; update {} set state = 'sent' where id = 3`)
	f.run(`insert into {} (id, payload) values (4, 'deleted'); delete from {} where id = 4`)
	f.run(`insert into {} (id, payload, state) values (5, 'draft', 'draft'); update {} set state = 'new' where id = 5`)
	requireEnds(t, f.requirePayloads("kept", "deleted", "draft")[:2], "LL")
	r.WaitLog("rows were deleted before they were read")
	f.awaitNotSent("cancelled", 1)
	f.awaitNotSent("done", 1)
}

// Most due columns are a poller's next attempt, so a cleanup during an outage cancels only the rows that were scheduled.
func TestCleanupCancelsOnlyScheduledRows(t *testing.T) {
	testenv.CI(t)
	eachFollowedShape(t, func(f followed) {
		requireLeaves(f, f.streaming())
		f.run(`insert into {} (id, payload, due) values (1, 'always', null), (2, 'now', now()), (3, 'scheduled', now() + '1 day')`)
		f.run(`delete from {}`)
		f.streaming().WaitLog("rows were deleted before they were read")
		requireEnds(f, f.requirePayloads("always", "now"), "-L")
	})
}

func TestLastRowThatIsSentEndsItsTransaction(t *testing.T) {
	testenv.CI(t)
	eachFollowedShape(t, func(f followed) {
		f.streaming()
		f.run(`insert into {} (id, payload, due) values (1, 'before scheduled', null), (2, '', now() + '1 day')`)
		f.run(`insert into {} (id, payload) values (3, 'before deleted'), (4, 'deleted'); delete from {} where id = 4`)
		f.run(`insert into {} (id) values (5); delete from {} where id = 5; insert into {} (id, payload) values (5, 'replaced')`)
		// The slot is silent in the middle of this transaction, while the walsender passes the other table's rows.
		f.run(`create table other (n int); insert into {} (id, payload) values (6, 'first'), (7, 'before postponed'), (8, '');
			insert into other select generate_series(1, 50000); update {} set due = now() + '1 day' where id = 8`)
		requireEnds(f, f.requirePayloads("before scheduled", "before deleted", "deleted", "replaced", "first", "before postponed"), "L-LL-L")
	})
}

func TestTransactionThatIsSentAgainHasOneEnd(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "time", "CONFIRM_DELAY=1h", noWindow)
	broker := &forgetful{bundle: f.bundle}
	r := f.streaming()
	f.upsert(1, "kept")
	f.awaitRows(1, "box where sent is not null")
	broker.save()
	f.run(`insert into {} (id, payload) values (2, 'first'), (3, 'second')`)
	f.awaitRows(3, "box where sent is not null")
	requireLeaves(t, r)
	broker.cutPower()
	f.start()
	testenv.Eventually(t, "the messages again", func() bool { return f.last() == 3 })
	requireEnds(t, f.messages(), "L-L")
}

func TestRowIsPublishedWhenDue(t *testing.T) {
	testenv.CI(t)
	eachFollowedShape(t, func(f followed) {
		f.run(`insert into {} (id, payload, due) values (1, 'old, next month', now() + '30 days'), (2, 'old', now() - interval '1 day')`)
		r := f.streaming()
		f.run(`insert into {} (id, payload, due) values (3, 'moved ahead', 'infinity'), (4, 'postponed', now() + '1 hour'), (5, 'deleted', now() + '1 hour'), (6, 'now', now())`)
		f.requirePayloads("old", "now")
		requireLeaves(f, r)
		f.dropSlot()
		f.streaming()
		f.run(`insert into {} (id, payload, due) values (7, 'soon', now() + '3 s'); update {} set due = now() + '2 s' where id in (3, 4, 5)`)
		due := f.now().Add(2 * time.Second)
		f.run(`update {} set due = now() + '1 day' where id = 4; delete from {} where id = 5`)
		swept := f.requirePayloads("old", "now", "moved ahead", "soon")[2]
		if early := due.Sub(swept.Time); early > time.Second {
			f.Errorf("a row was published %s early", early)
		}
		if h := swept.Header; !strings.HasSuffix(h.Get("ce-id"), "3") || h.Get("Outbox-Replay") != "" {
			f.Errorf("a swept message has the headers %v", h)
		}
	})
}

func TestRowIsPendingAgain(t *testing.T) {
	testenv.CI(t)
	eachFollowedShape(t, func(f followed) {
		r := f.streaming()
		f.upsert(7, "a")
		f.requirePayloads("a")
		f.upsert(7, "b")
		f.requirePayloads("a", "b")
		r.Kill() // the next relay doesn't know that the duplicate window has the id
		f.streaming()
		f.upsert(7, "b")
		m := f.requirePayloads("a", "b", "b")
		version := func(i int) string { return m[i].Header.Get("Outbox-Version") }
		if m[0].Header.Get("ce-id") != m[2].Header.Get("ce-id") || version(0) == version(1) || version(1) != version(2) {
			f.Errorf("the messages have the headers %v, %v and %v", m[0].Header, m[1].Header, m[2].Header)
		}
	}, "STREAM_DUPLICATE_WINDOW=10m")
}

// An update between a message and its mark is published, too: with and without a lock on the row, and across a crash.
func TestUpdateRacesWithMark(t *testing.T) {
	eachFollowedShape(t, func(f followed) {
		r := f.streaming()
		release := f.holdRecording()
		f.run(`insert into {} (id, payload) values (1, 'a'), (2, 'same'), (3, 'locked')`)
		testenv.Eventually(f, "3 messages", func() bool { return f.last() == 3 })
		f.run(`update {} set payload = 'b' where id = 1; update {} set payload = payload where id = 2`)
		locker := f.connect()
		_, err := locker.Exec(f.Context(), "begin; update "+f.table+" set payload = 'unlocked' where id = 3")
		f.must(err)
		release()
		testenv.Eventually(f, "the update", func() bool { return f.last() == 4 })
		_, err = locker.Exec(f.Context(), "commit")
		f.must(err)
		f.requirePayloads("a", "same", "locked", "b", "unlocked")

		release = f.holdRecording()
		f.run(`insert into {} (id, payload) values (4, 'c'), (5, ''); update {} set payload = 'filled' where id = 5`)
		testenv.Eventually(f, "7 messages", func() bool { return f.last() == 7 })
		f.killUnrecorded(r, release)
		f.run(`update {} set payload = 'd' where id = 4`)
		requireNotLogged(f, f.streaming(), "other publishers")
		f.requirePayloads("a", "same", "locked", "b", "unlocked", "c", "filled", "d")
	})
}

// Nobody can compare a message that was consumed with its row, so only a row that a later transaction has changed is sent again.
func TestRowsOfConsumedMessagesAfterCrash(t *testing.T) {
	testenv.DetectRaces(t)
	f := setupFollowed(t, "time")
	f.createWorkQueue()
	r := f.streaming()
	release := f.holdRecording()
	f.run(`insert into {} (id) values (1); update {} set payload = 'filled'`)
	f.run(`begin; savepoint orm; insert into {} (id, payload) values (2, 'saved'), (3, 'a'); commit`)
	f.run(`begin; savepoint orm; insert into {} (id) values (4); update {} set payload = 'filled' where id = 4; commit`)
	f.consume(4)
	f.killUnrecorded(r, release)
	f.run(`update {} set payload = 'b' where id = 3`)
	f.streaming().WaitLog("its message is gone")
	testenv.Eventually(t, "the new version", func() bool { return f.last() >= 5 })
	f.requirePayloads("b")
}

// Row 2 equals its insert after the crash, but consumers got another version.
func TestRowIsChangedBackAfterItsMessageWasConsumed(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "time")
	f.createWorkQueue()
	r := f.streaming()
	release := f.holdRecording()
	f.run(`insert into {} (id, payload) values (1, ''), (2, 'a'); update {} set payload = 'b'`)
	f.consume(2)
	f.killUnrecorded(r, release)
	f.run(`update {} set payload = 'a' where id = 2`)
	f.streaming()
	f.awaitRows(2, "box where sent is not null")
	f.requirePayloads("a")

	for id := 3; id < 9; id++ {
		f.run(fmt.Sprintf(`insert into {} (id) values (%d); update {} set payload = 'filled' where id = %[1]d`, id))
		f.runToEnd(0, "wait")
	}
	if n := f.count(`select count(*) from outbox_relay.outbox_relay_changes`); n != 1 {
		t.Errorf("the versions of %d events are kept, want the last one", n)
	}
}

func TestRowThatCannotBeMarkedIsSentOnce(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "refused")
	t.Parallel()
	for name, trigger := range map[string][2]string{
		"refused":  {"before", "raise 'no'"},
		"ignored":  {"before", "return null"},
		"reverted": {"before", "new.sent = null; new.payload = old.payload || '!'; return new"},
		"undone":   {"after", "update public.box set sent = null where id = new.id; return null"},
	} {
		t.Run(name, func(t *testing.T) {
			f := setupFollowed(t, "time")
			f.exec(fmt.Sprintf(`create function obstruct() returns trigger as $$ begin %s; end $$ language plpgsql;
				create trigger obstruct %s update on box for each row when (new.id = 1 and new.sent is not null) execute function obstruct()`, trigger[1], trigger[0]))
			r := f.streaming()
			f.upsert(1, "a")
			r.WaitLog("Postgres refuses to write outcomes")
			want := []string{"a"}
			for i := range 3 { // each needs another sweep
				f.run(fmt.Sprintf(`insert into {} (id, payload, due) values (%d, 'later', now() + '1.1 s')`, i+2))
				want = append(want, "later")
				f.awaitRows(i+1, "box where sent is not null")
			}
			f.exec(`drop function obstruct() cascade`)
			f.requirePayloads(want...)
		})
	}
}

func TestParkedRowIsPublishedOnceCorrected(t *testing.T) {
	testenv.CI(t)
	eachFollowedShape(t, func(f followed) {
		f.streaming()
		f.run(`insert into {} (id, payload) values (1, repeat('x', 2000000))`)
		f.run(`insert into {} (id, payload, due) values (2, 'swept', now() + '2.5 s')`)
		f.requirePayloads("swept")
		f.expect(0, "1 row is parked", "status")
		f.upsert(1, "corrected")
		f.requirePayloads("swept", "corrected")
		testenv.Eventually(f, "no problem", func() bool { return strings.Contains(f.expect(0, "", "status"), "Nothing is wrong") })
	})
}

func TestCommandsReadVersionsWithOldStringSyntax(t *testing.T) {
	testenv.Full(t)
	f := setupFollowed(t, "time")
	f.exec(`do $$ begin execute format('alter database %I set ` + testenv.UnusualStringSyntax(f.cluster) + `', current_database()); end $$`)
	f.streaming()
	f.upsert(1, "a")
	f.requireNothingWrong()
	f.requireFindings("")
}

func TestFirstSweepStopsBeforeOldRows(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "after \"\", publishes=false")
	t.Parallel()
	for _, before := range []string{"", "AFTER_PUBLISH=keep", "BACKFILL=false"} {
		for _, publishes := range []bool{true, false} {
			t.Run(fmt.Sprintf("after %q, publishes=%t", before, publishes), func(t *testing.T) {
				f := setupFollowed(t, "time", "BACKFILL=true")
				f.run(`insert into {} (id, payload) values (1, 'old'), (2, 'old')`)
				var want []string
				if before == "" {
					f.env = f.with("BACKFILL=false")
				} else {
					r := f.streaming("FOLLOW=inserts", "COLUMN_DUE_AT=", before)
					if before == "AFTER_PUBLISH=keep" {
						want = []string{"old", "old"}
					}
					requireLeaves(t, r)
					f.upsert(3, "in the slot")
				}
				if before == "AFTER_PUBLISH=keep" {
					f.expect(1, "old_rows", "doctor")
				} else if check := f.findCheck("old_rows"); check.State != "warning" {
					t.Errorf("doctor finds %+v", check)
				}
				log := f.expect(1, "2 pending rows won't come from the slot", "run")
				requireWords(t, log, "OUTBOX_PUBLISH_PENDING=true", "UPDATE")
				f.upsert(4, "meanwhile")
				if publishes {
					f.env = f.with("PUBLISH_PENDING=true")
					f.expect(0, "", consentCommand)
					want = append(want, "old", "old")
				} else {
					f.exec(regexp.MustCompile(`UPDATE .*'\)`).FindString(log))
				}
				f.streaming()
				f.awaitRows(0, "box where sent is null")
				want = append(want, "meanwhile")
				if before != "" {
					want = append(want, "in the slot")
				} else {
					f.requireFindings("")
				}
				if check := f.findCheck("old_rows"); check.State != "ok" {
					t.Errorf("after the start, doctor finds %+v", check)
				}
				var got []string
				for _, m := range f.messages() {
					got = append(got, string(m.Data))
				}
				slices.Sort(want)
				if !slices.Equal(slices.Sorted(slices.Values(got)), want) {
					t.Errorf("the stream has %q, want %q", got, want)
				}
			})
		}
	}
}

// Events that were unrecorded at a crash are matched under the settings with which they were sent.
func TestFollowChangesAfterCrash(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	f := setupFollowed(t, "time")
	r := f.streaming("FOLLOW=inserts", "COLUMN_DUE_AT=")
	release := f.holdRecording()
	f.run(`insert into {} (id, payload, due) values (1, 'early', now() + '1 day'), (2, 'now', null)`)
	testenv.Eventually(t, "2 messages", func() bool { return f.last() == 2 })
	f.killUnrecorded(r, release)
	f.run(`insert into {} (id, payload, due) values (3, 'tomorrow', now() + '1 day'), (4, 'later', null)`)
	r = f.start()
	f.requirePayloads("early", "now", "later")
	f.awaitRows(1, "box where sent is null")
	requireNotLogged(t, r, "other publishers")
}

func TestLockedTableIsLeftToSweep(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "second table")
	r := f.streaming()
	var unlock func(string)
	whileFrozen(r, func() {
		f.upsert(1, "locked")
		f.exec(`insert into box (id, payload) values (1, 'free')`)
		unlock = f.holdOpen(`lock table box2`)
	})
	testenv.Eventually(t, "the other table's event", func() bool { return f.last() == 1 })
	unlock("")
	f.requirePayloads("free", "locked")

	f.env = f.with("TABLE=box,box2*")
	requireLeaves(t, r)
	r = f.streaming()
	f.run(`insert into {} (id, payload, due) values (2, 'scheduled', now() + '1 day')`)
	whileFrozen(r, func() {
		f.run(`insert into {} (id) values (3); update {} set payload = 'renamed' where id = 3`)
		f.run(`alter table {} rename to box2b; insert into box (id, payload) values (2, 'after')`)
	})
	f.exec(`update box2b set due = null`)
	f.requirePayloads("free", "locked", "renamed", "after", "scheduled")
}

func TestInsertsReportChangedRows(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, shape := range []string{"time", "delete"} {
		t.Run(shape, func(t *testing.T) {
			f := setupFollowed(t, shape, "FOLLOW=inserts", "COLUMN_DUE_AT=", "MESSAGE_ID=Outbox-Id")
			r := f.streaming()
			f.run(`insert into {} (id, payload) values (1, 'a'); delete from {}; insert into {} (id, payload) values (1, 'b')`)
			testenv.Eventually(t, "an outcome", func() bool { return f.count(`select count(*) from box e where to_jsonb(e) ->> 'sent' is null`) == 0 })
			f.expect(0, "", "wait")
			requireNotLogged(t, r, "changed after their insert")
			id := 1
			testenv.Eventually(t, "the report", func() bool {
				id++
				f.run(fmt.Sprintf(`insert into {} (id) values (%d); update {} set payload = 'filled' where id = %[1]d`, id))
				return strings.Contains(r.Logs(), "OUTBOX_FOLLOW=rows")
			})
			f.awaitRows(id-1, "box where payload = 'filled'")
		})
	}
}

// A poller that is stopped between publishing and marking leaves rows whose messages the stream has.
func TestTakeoverMarksRowsOfPoller(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "inserts 1h0m0s")
	t.Parallel()
	for _, follow := range []string{"rows", "inserts"} {
		for _, window := range []time.Duration{100 * time.Millisecond, time.Hour} {
			t.Run(fmt.Sprint(follow, " ", window), func(t *testing.T) {
				f := setupFollowed(t, "time", "FOLLOW="+follow, "COLUMN_DUE_AT=")
				_, err := f.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events"}, Duplicates: window})
				f.must(err)
				f.run(`insert into {} (id, payload) values (1, 'sent'), (2, '{"a": 1}'), (3, 'unsent')`)
				for id, payload := range []string{"sent", `{"a":1}`} {
					_, err := f.js.Publish(t.Context(), "events", []byte(payload), jetstream.WithMsgID(fmt.Sprint(id+1)))
					f.must(err)
				}
				f.streaming()
				f.requirePayloads("sent", `{"a":1}`, "unsent")
				f.awaitRows(3, "box where sent is not null")
				f.expect(0, "No findings", "verify")
			})
		}
	}
}

func (f followed) createWorkQueue() {
	f.Helper()
	_, err := f.js.CreateStream(f.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events"}, Retention: jetstream.WorkQueuePolicy})
	f.must(err)
}

// requeue makes a published row pending again, with the same content.
func (f followed) requeue(id int) {
	f.Helper()
	f.run(fmt.Sprintf(`update {} set %s where id = %d`, f.pending, id))
}

// A start marks the row of a message that it finds, and ends before the checkpoint has passed that message.
func TestRowIsPendingAgainDuringRecovery(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "second table")
	r := f.streaming()
	release := f.holdRecording()
	f.upsert(1, "a")
	testenv.Eventually(t, "the message", func() bool { return f.last() == 1 })
	f.killUnrecorded(r, release)
	f.awaitFreeSlot()
	f.exec(`select pg_replication_slot_advance($1, pg_current_wal_lsn())`, f.slot())
	unlock := f.holdOpen(`lock table outbox_relay.outbox_relay_backlog in share mode`)
	r = f.start()
	f.awaitRows(1, "box2 where sent is not null")
	r.Kill()
	unlock("")
	f.requeue(1)
	f.start()
	f.awaitRows(1, "box2 where sent is not null")
	if n := f.last(); n != 2 {
		t.Errorf("the row is marked, and the stream has %d messages, want 2", n)
	}
}

// The relay goes back to a checkpoint before the first row's message, which the broker still has.
func TestRowIsPendingAgainWhileBrokerForgets(t *testing.T) {
	f := setupFollowed(t, "time", "CONFIRM_DELAY=1h", noWindow)
	broker := &forgetful{bundle: f.bundle}
	r := f.streaming()
	f.upsert(1, "first")
	f.awaitRows(1, "box where sent is not null")
	f.upsert(2, "kept")
	f.awaitRows(2, "box where sent is not null")
	broker.save()
	f.upsert(3, "forgotten")
	f.awaitRows(3, "box where sent is not null")
	requireLeaves(t, r)
	broker.cutPower()
	f.requeue(2)
	f.start()
	f.awaitRows(3, "box where sent is not null")
	if m := f.messages(); len(m) != 4 || string(m[3].Data) != "kept" {
		t.Errorf("the stream has %d messages, want the second row again as the fourth", len(m))
	}
}

func TestRowIsPendingAgainDuringItsReplay(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "time")
	f.streaming()
	f.upsert(1, "a")
	f.requirePayloads("a")
	application := f.connect()
	_, err := application.Exec(t.Context(), `begin; lock table box in share mode`)
	f.must(err)
	testenv.StartRelay(t, f.env, "replay", "--id", "1", "--yes")
	testenv.Eventually(t, "the replay", func() bool { return f.last() == 2 })
	_, err = application.Exec(t.Context(), `update box set sent = null; commit`)
	f.must(err)
	f.awaitRows(1, "box where sent is not null")
	if n := f.last(); n != 3 {
		t.Fatalf("the row is marked, and the stream has %d messages, want 3", n)
	}
}

// A start finds the late copy of a parked event and marks its row, and ends before the checkpoint has passed the copy.
func TestRowIsPendingAgainAfterItsLateCopy(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFresh(t)
	b.env["OUTBOX_FOLLOW"] = "rows"
	b.migrate()
	awaitMark := func() {
		t.Helper()
		testenv.Eventually(t, "the mark", func() bool { return b.count(`select count(*) from events where status = 'published'`) == 1 })
	}
	r := b.streaming()
	b.insert(1)
	awaitMark()
	requireLeaves(t, r)
	b.exec(`update events set status = 'failed', published_at = null, retried_attempts = 1;
		update outbox_relay_checkpoints set stream_sequence = 0, message_id = null`)
	unlock := b.holdOpen(`lock table outbox_relay_changes`)
	r = b.start()
	awaitMark()
	r.Kill()
	unlock("")
	b.exec(`update events set status = 'pending', published_at = null`)
	b.start()
	awaitMark()
	if n := b.last(); n != 2 {
		t.Errorf("the row is marked, and the stream has %d messages, want 2", n)
	}
}
