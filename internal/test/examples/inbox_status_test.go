package examples

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/streamview"
)

// A consumer with batches gives back all its messages at each failure, so they all look as if it got them again and again.
// The alert goes by the ack floor, which must stand still exactly while the consumer does.
func TestStatusJudgesAnInboxWithBatches(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := newInboxLab(setupWithoutOutbox(t), buildInboxInGo(t), 100)
	env := map[string]string{"OUTBOX_SLOT": l.sql.Config().Database}
	l.command(env, "migrate")
	l.relay(env).WaitLog("msg=streaming")
	readStatus := func() string {
		status := l.relay(env, "status")
		status.Wait(patience)
		return strings.Join(strings.Fields(status.Logs()), " ")
	}
	readAckFloor := func() uint64 {
		consumer, err := l.js.Consumer(t.Context(), "EVENTS", "recorder")
		l.must(err)
		return consumer.CachedInfo().AckFloor.Stream
	}
	l.exec(`create function handle() returns trigger language plpgsql as $$ begin
			if new.payload ->> 'n' = '3' then raise 'out of order'; end if; return new; end $$;
		create trigger handle before insert on effects for each row execute function handle();
		insert into events (aggregate_type, event_type, payload) select 'order', 'placed', jsonb_build_object('n', n) from generate_series(1, 300) as n`)
	for range 3 { // each start tries quickly, and so stands for many minutes of failures
		p := l.startProgram(l.recorder, nil)
		l.awaitFailures(p, 5)
		l.stop(p)
	}
	l.startProgram(l.recorder, nil)
	testenv.EventuallyWithin(t, streamview.StuckAfter+time.Minute, "status to report the consumer", func() bool {
		return strings.Contains(readStatus(), "consumer recorder is stuck at message 3 ")
	})
	if floor := readAckFloor(); floor != 2 {
		t.Errorf("the ack floor of the stuck consumer is %d", floor)
	}

	l.exec(`create or replace function handle() returns trigger language plpgsql as $$ begin perform pg_sleep(0.6); return new; end $$`)
	testenv.Eventually(t, "the ack floor to advance", func() bool { return readAckFloor() > 4 })
	if status := readStatus(); strings.Contains(status, "stuck") {
		t.Errorf("the consumer is slow, and status says: %s", status)
	}
}

// The time limit is out of reach, so an operator sets the event aside. The inbox's names need quotes.
func TestStatusNamesAnInboxsStuckKeyAndItsDeadLetter(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := newInboxLab(setupWithoutOutbox(t), buildInboxInGo(t), 1)
	l.exec(`set inbox.schema = 'Shop''s'`)
	l.installInbox()
	address := fmt.Sprint("127.0.0.1:", testenv.FreePort(t))
	env := map[string]string{"OUTBOX_SLOT": l.sql.Config().Database, "OUTBOX_HTTP_ADDR": address}
	l.command(env, "migrate")
	l.relay(env).WaitLog("msg=streaming")
	findProblem := func(kind string) (found ops.Problem) {
		status := l.relay(env, "status", "--json")
		if code := status.Wait(patience); code != 0 {
			t.Fatalf("status ends with %d", code)
		}
		var result struct{ Problems []ops.Problem }
		l.must(json.Unmarshal([]byte(status.Logs()), &result))
		for _, p := range result.Problems {
			if p.Kind == kind {
				return p
			}
		}
		return found
	}
	awaitMetric := func(name, pattern string) {
		t.Helper()
		sample := regexp.MustCompile(`(?m)^outbox_relay_consumer_` + name + `\{consumer="recorder",stream="EVENTS"\} ` + pattern + `$`)
		testenv.Eventually(t, sample.String(), func() bool {
			response, err := http.Get("http://" + address + "/metrics")
			l.must(err)
			defer response.Body.Close()
			body, err := io.ReadAll(response.Body)
			return err == nil && sample.Match(body)
		})
	}

	const insert = `insert into events (aggregate_type, aggregate_id, event_type, payload) values ('order', $1, 'placed', jsonb_build_object('name', $2::text))`
	l.failEffects("a1")
	l.exec(insert, "a", "a1")
	l.exec(insert, "a", "a2")
	l.startRecorder("CONCURRENCY=4", "GIVE_UP_MILLIS=3600000", "SCHEMA=Shop's")
	writer := l.connect()
	stopWriter := l.repeatUntilStopped(20*time.Millisecond, func(ctx context.Context) error {
		_, err := writer.Exec(ctx, insert, "b", "b")
		return err
	})
	defer stopWriter()
	var stuck ops.Problem
	testenv.EventuallyWithin(t, streamview.StuckAfter+time.Minute, "status to report the key", func() bool {
		stuck = findProblem("consumer_stuck")
		return stuck.Kind != ""
	})
	awaitMetric("lag_seconds", `([6-9]\d|\d{3})\b.*`)
	for goal := l.count(`select count(*) from effects`) + 500; l.count(`select count(*) from effects`) < goal; {
		if now := findProblem("consumer_stuck"); !strings.Contains(now.What, "while it acknowledges others") {
			t.Fatalf("the notice isn't steady: %+v", now)
		}
	}

	l.exec(stuck.Remedy[strings.Index(stuck.Remedy, "SELECT "):])
	testenv.Eventually(t, "the dead letter in status", func() bool { return strings.Contains(findProblem("consumer_dead_letters").What, "has 1 dead letter") })
	awaitMetric("dead_letters", "1")
	if now := findProblem("consumer_stuck"); now.Kind != "" {
		t.Errorf("the consumer is still stuck: %+v", now)
	}
	l.failEffects("")
	l.exec(`update "Shop's".dead_letters set retry = true`)
	awaitMetric("dead_letters", "0")
	l.awaitCount(2, `select count(*) from effects where payload ->> 'name' like 'a%'`)
}
