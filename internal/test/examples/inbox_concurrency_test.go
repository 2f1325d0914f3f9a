package examples

// This file tests concurrency by key, and events that keep failing.

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"outbox-relay/internal/test/testenv"
)

// failEffects has the effects whose names match a regular expression fail, with an error that waiting may end.
func (s *shop) failEffects(pattern string) {
	s.Helper()
	s.exec(`create or replace function fail_some() returns trigger language plpgsql as $$ begin
			if new.payload ->> 'name' ~ '^(` + pattern + `)$' then raise 'the mail service is down'; end if; return new; end $$;
		create or replace trigger fail_some before insert on effects for each row execute function fail_some()`)
}

// requireHandledByKey is like requireHandled, but compares only the order within each aggregate. List the aggregates alphabetically.
func (s *shop) requireHandledByKey(want string) {
	s.Helper()
	testenv.Eventually(s, "the effects "+want, func() bool { return s.count(`select count(*) from effects`) >= len(strings.Fields(want)) })
	got := s.readText(`select coalesce(string_agg(payload ->> 'name', ' ' order by left(payload ->> 'name', 1), number), '') from effects`)
	if got != want {
		s.Fatalf("effects: %q, want %q", got, want)
	}
}

func (s *shop) readMetadata() map[string]string {
	s.Helper()
	consumer, err := s.js.Consumer(s.Context(), "EVENTS", "recorder")
	s.must(err)
	metadata := consumer.CachedInfo().Config.Metadata
	maps.DeleteFunc(metadata, func(name, _ string) bool { return !strings.HasPrefix(name, "inbox.") })
	return metadata
}

func checkFailingKeyMovesAside(l *inboxLab) {
	l.failEffects("a2")
	l.sendOfAggregates("a1 a2 a3 b1 a4 b2 a5 a6 a7 c1")
	p := l.startRecorder("CONCURRENCY=2", "WINDOW=4", "GIVE_UP_MILLIS=1000")
	l.requireHandledByKey("a1 b1 b2 c1")
	// c1 has another key, so it can be handled before the last followers are saved.
	l.awaitCount(6, `select count(*) from dead_letters`)
	l.requireLetters("a2 (a3) (a4) (a5) (a6) (a7)")
	p.WaitLog("an event keeps failing")

	// Nobody asks for these retries. A follower that fails gets them, too.
	p.WaitLog("a dead letter has failed again")
	l.failEffects("a4")
	l.requireHandledByKey("a1 a2 a3 b1 b2 c1")
	l.awaitCount(1, `select count(*) from dead_letters where event_id = 'a4' and not is_follower`)
	l.failEffects("")
	l.sendOfAggregates("a8")
	l.requireHandledByKey("a1 a2 a3 a4 a5 a6 a7 a8 b1 b2 c1")
	l.awaitCount(0, `select (select count(*) from dead_letters) + (select count(*) from inbox_failures)`)
}

// The pauses between two dead letters double, also across a restart.
func checkOutageOfAService(l *inboxLab) {
	const names = "a1 b1 c1 d1 e1 f1 g1 h1 i1 j1 k1 l1 m1 n1 o1 p1"
	l.failEffects(".*")
	l.sendOfAggregates(names)
	variables := []string{"CONCURRENCY=4", "GIVE_UP_MILLIS=500"}
	p := l.startRecorder(variables...)
	l.awaitCount(2, `select least(count(*), 2) from dead_letters`)
	l.stop(p)
	l.startRecorder(variables...)
	l.awaitCount(4, `select least(count(*), 4) from dead_letters`)
	l.require(1, `select count(*) from inbox_durables, (select count(*) as letters from dead_letters) as saved
		where give_up_pause = interval '500 ms' * 2 ^ letters and gave_up_at - added_at >= give_up_pause - interval '500 ms'`)
	l.failEffects("")
	l.requireHandledByKey(names)
	l.awaitCount(0, `select count(*) from dead_letters`)
}

// No handler succeeds before the last event, and yet the pauses don't double.
func checkFailingKeysThatFillTheWindow(l *inboxLab) {
	l.failEffects("[abc].")
	l.sendOfAggregates("a1 a2 a3 b1 b2 b3 c1 c2 c3 d1")
	l.startRecorder("CONCURRENCY=2", "WINDOW=2", "GIVE_UP_MILLIS=500")
	l.requireHandled("d1")
	l.require(1, `select count(*) from inbox_durables where give_up_pause = '1 s'`)
}

// A locked table keeps the attempts from reaching the handler, so they don't count.
func checkTimeLimitWithoutConcurrency(l *inboxLab) {
	p := l.startRecorder("GIVE_UP_MILLIS=100", "TIMEOUT_MILLIS=300")
	locker := l.connect()
	_, err := locker.Exec(l.Context(), `begin; lock table inbox in share mode`)
	l.must(err)
	l.sendOfAggregates("a1")
	testenv.Eventually(l, "three attempts", func() bool { return strings.Count(p.Logs(), "outcome failed a1") >= 3 })
	l.require(0, `select count(*) from inbox_failures`)
	l.must(locker.Close(l.Context()))
	l.requireHandled("a1")

	l.failEffects("a2")
	l.sendOfAggregates("a2 b1 a3 b2")
	l.requireHandled("a1 b1 b2")
	l.failEffects("")
	l.requireHandled("a1 b1 b2 a2 a3")
}

func checkSetAside(l *inboxLab) {
	l.failEffects("a1")
	l.sendOfAggregates("a1 a2 b1", "ce-source", "/shop")
	p := l.startRecorder()
	for _, wrong := range []string{`'typo', 'a1'`, `'recorder', ''`, `null, 'a1'`} {
		if _, err := l.sql.Exec(l.Context(), `select inbox_set_aside(`+wrong+`)`); err == nil {
			l.Errorf("inbox_set_aside accepts %s", wrong)
		}
	}
	l.exec(`select inbox_set_aside('recorder', 'b1', '/bank'), inbox_set_aside('recorder', 'c1')`)
	l.exec(`update inbox_marks set marked_at = marked_at - interval '61 minutes' where event_id = 'c1'`)
	l.awaitFailures(p, 1)
	l.exec(`select inbox_set_aside('recorder', 'a1')`)
	l.sendOfAggregates("c1")
	l.requireHandled("b1 c1")
	l.requireLetters("a1 (a2)")
	l.require(1, `select count(*) from dead_letters where error like '%an operator has set the event aside%' and retry_at is null`)
	l.require(0, `select count(*) from inbox_marks where event_id = 'a1'`)

	l.failEffects("")
	l.exec(`update dead_letters set retry = true`)
	l.requireHandled("b1 c1 a1 a2")
}

func checkFullWindow(l *inboxLab) {
	l.failEffects("a1")
	l.sendOfAggregates("a1 b1 a2 a3 b2")
	p := l.startRecorder("CONCURRENCY=2", "WINDOW=3")
	p.WaitLog("fill the window")
	l.requireHandled("b1")
	l.failEffects("")
	l.requireHandledByKey("a1 a2 a3 b1 b2")
}

// b1 needs the effect of a1, which has another key.
func checkRejectedEventAwaitsItsRow(l *inboxLab) {
	l.exec(`create function require_a1() returns trigger language plpgsql as $$ begin
			if not exists (select from public.effects where payload ->> 'name' = 'a1') then raise foreign_key_violation; end if; return new; end $$;
		create trigger require_a1 before insert on effects for each row when (new.payload ->> 'name' = 'b1') execute function require_a1()`)
	l.failEffects("a1")
	l.sendOfAggregates("a1 b1")
	p := l.startRecorder("CONCURRENCY=2")
	testenv.Eventually(l, "six rejections", func() bool { return strings.Count(p.Logs(), "outcome failed b1") >= 6 })
	l.requireLetters("")
	l.stop(p)

	l.startRecorder("CONCURRENCY=2", "GIVE_UP_MILLIS=1000")
	l.awaitCount(2, `select count(*) from dead_letters`)
	l.failEffects("")
	l.requireHandled("a1 b1")
}

func checkHungHandler(l *inboxLab) {
	l.sendOfAggregates("a1", "ce-type", "hang")
	l.sendOfAggregates("a2 b1")
	p := l.startRecorder("CONCURRENCY=2", "TIMEOUT_MILLIS=300")
	l.requireHandled("b1")
	p.WaitLog("timeout")
	l.sendOfAggregates("a3 b2")
	l.requireHandled("b1 b2")
}

func checkStopWithConcurrency(l *inboxLab) {
	locker := l.connect()
	_, err := locker.Exec(l.Context(), `begin; lock table effects in share mode`)
	l.must(err)
	l.sendOfAggregates("a1 b1 c1 a2 d1")
	p := l.startRecorder("CONCURRENCY=3", "BATCH=1", "TIMEOUT_MILLIS=60000")
	l.awaitCount(3, `select count(*) from pg_locks where relation = 'effects'::regclass and not granted
		and database = (select oid from pg_database where datname = current_database())`)
	stopped := make(chan int)
	go func() { stopped <- p.Terminate() }()
	testenv.Eventually(l, "the end of the pull", func() bool {
		consumer, err := l.js.Consumer(l.Context(), "EVENTS", "recorder")
		return err == nil && consumer.CachedInfo().NumWaiting == 0
	})
	l.must(locker.Close(l.Context()))
	if code := <-stopped; code != 0 {
		l.Errorf("exit code %d", code)
	}
	l.requireHandledByKey("a1 b1 c1")

	// Without the naks, these would come after AckWait.
	l.startRecorder("CONCURRENCY=3", "TIMEOUT_MILLIS=60000")
	testenv.EventuallyWithin(l, maxPause, "the other events", func() bool { return l.count(`select count(*) from effects`) == 5 })
}

func checkEventsWithoutKeys(l *inboxLab) {
	const warning = "an event has no order key"
	p := l.startRecorder("CONCURRENCY=4")
	l.sendOfAggregates("a1")
	l.requireHandled("a1")
	if strings.Contains(p.Logs(), warning) {
		l.Error("an event with an aggregate gets the warning")
	}
	l.sendPlaced("1 2 3 4 5 6 7 8 9")
	l.requireHandled("a1 1 2 3 4 5 6 7 8 9")
	if count := strings.Count(p.Logs(), warning); count != 1 {
		l.Errorf("%d warnings, want 1", count)
	}
}

// a1 keeps the ack floor at 0. The backup has the effect of c1, but not that of b1 before it.
func checkRestoreAboveTheFloor(l *inboxLab) {
	cluster := testenv.Postgres(l)
	l.failEffects("a1|b1")
	l.sendOfAggregates("a1 b1 c1")
	p := l.startRecorder("CONCURRENCY=3")
	l.requireHandled("c1")
	l.stop(p)

	// A restore that loses nothing stops nothing.
	backup := l.dumpDatabase(cluster)
	l.restoreDatabase(cluster, backup)
	l.failEffects("a1")
	p = l.startRecorder("CONCURRENCY=3")
	l.requireHandled("c1 b1")
	l.stop(p)

	l.restoreDatabase(cluster, backup)
	l.failEffects("")
	l.sendOfAggregates("b2")
	p = l.launchRecorder("CONCURRENCY=3")
	p.WaitLog(stopMessage)
	l.requireHandled("c1")
	l.runPrintedStatement(p, "inbox_read_again")
	l.requireHandledByKey("a1 b1 b2 c1")
}

func checkHealthInMetadata(l *inboxLab) {
	awaitLetters := func(prefix string) {
		l.Helper()
		testenv.Eventually(l, fmt.Sprintf("dead letters %q in the metadata", prefix), func() bool {
			value := l.readMetadata()["inbox.dead_letters"]
			return strings.HasPrefix(value, prefix) && (value == "") == (prefix == "")
		})
	}
	l.rejectEffects("a1 b1")
	l.sendOfAggregates("a1 a2 a3")
	p := l.startRecorder()
	l.awaitIdle("recorder")
	l.stop(p)
	l.startRecorder()
	awaitLetters("1 ")
	if metadata := l.readMetadata(); metadata["inbox.name"] != "" || metadata["inbox.schema"] != "" {
		l.Errorf("the metadata has defaults: %v", metadata)
	}
	for age, isRewritten := range map[int]bool{30: false, 90: true} {
		kept := l.count(`select (inbox_describe_letters(d, jsonb_build_object('metadata', jsonb_build_object('inbox.dead_letters', old))) = old)::int
			from inbox_durables as d, concat('7 0 ', extract(epoch from now())::bigint - $1) as old`, age)
		if (kept == 0) != isRewritten {
			l.Errorf("a count from %d s ago: rewritten is %t", age, kept == 0)
		}
	}
	l.exec(`delete from dead_letters`)
	awaitLetters("")
}

func TestInboxGoesOnIfItCannotReportItsHealth(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		const warning = "write the number of dead letters"
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		l.rejectEffects("a1")
		l.stop(l.startRecorder())
		denied := &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{"$JS.API.CONSUMER.CREATE.>"}}}
		l.nats.RestartWith(func(o *server.Options) {
			o.Users = []*server.User{{Username: "test"}, {Username: "consumer", Password: "secret", Permissions: denied}}
			o.NoAuthUser = "test"
		})
		l.awaitStream()
		p := l.startRecorder("NATS_URL=" + strings.Replace(l.nats.URL(), "//", "//consumer:secret@", 1))
		l.sendOfAggregates("a1")
		p.WaitLog(warning)

		// Each failure of b1 begins a turn, and so a check.
		l.failEffects("b1")
		l.sendOfAggregates("b1")
		testenv.Eventually(t, "three attempts", func() bool { return strings.Count(p.Logs(), "outcome failed b1") >= 3 })
		l.failEffects("")
		l.requireHandled("b1")
		if count := strings.Count(p.Logs(), warning); count != 1 {
			t.Errorf("%d warnings, want 1", count)
		}
	})
}

func TestInboxWithConcurrencyBehindPgBouncer(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		const events = 300
		l := newInboxLab(setupWithoutOutbox(t), programs, 5)
		for n := range int64(events) {
			_, err := l.js.PublishMsg(l.Context(), newKeyedEvent(n+1))
			l.must(err)
		}
		pooled := testenv.Pooler(t, l.url, "extra_float_digits")
		l.startRecorder("CONCURRENCY=4", "DATABASE_URL="+addParameter(l, pooled, "default_query_exec_mode", "cache_describe"))
		l.requireEachKeyInOrder(events)
	})
}
