package examples

import (
	"strings"
	"testing"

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
	testenv.EventuallyWithin(t, streamview.StuckAfter+patience, "status to report the consumer", func() bool {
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
