package ops_test

import (
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/relay"
	"outbox-relay/internal/test/testenv"
)

const insertOne = `insert into events (aggregate_type, event_type, payload) values ('order', 'placed', '{}')`

// tick waits until the relay's watch has certainly looked several times.
func (s *served) tick(config relay.Config) {
	from := time.Now()
	testenv.Eventually(s, "some looks", func() bool { return time.Since(from) > 3*config.StallAfter })
}

// A recorder that Postgres does not answer is a stall: everything else looks
// well. With nothing to do nothing is stalled, and when the answer comes it is over.
func TestRecorderWithoutAnswerIsAStall(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	e := newEnds(t)
	config := e.config()
	config.StallAfter = time.Second
	s := serve(t, config)
	s.run()
	s.await("/readyz", http.StatusOK, "streaming")

	release := e.barred(t)
	s.tick(config)
	s.require("/healthz", http.StatusOK, "ok") // there is nothing to do
	e.exec(t, insertOne)
	s.await("/healthz", http.StatusServiceUnavailable, "Postgres has not answered the recorder")
	s.await("/healthz", http.StatusServiceUnavailable, "pg_stat_activity")
	s.await("/readyz", http.StatusServiceUnavailable, "stalled")
	if err := ops.Healthcheck(t.Context(), s.addr); err == nil || !strings.Contains(err.Error(), "stalled") {
		t.Errorf("health check: %v", err)
	}
	release()
	s.await("/healthz", http.StatusOK, "ok")
	s.await("/readyz", http.StatusOK, "streaming")
}

func TestWaitForALockIsNoStall(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	e := newEnds(t)
	config := e.config()
	config.StallAfter = time.Second
	s := serve(t, config)
	s.run()
	s.await("/readyz", http.StatusOK, "streaming")
	release := e.lockTable(t, "outbox_relay_checkpoints")
	e.exec(t, insertOne)
	s.await("/readyz?verbose", http.StatusOK, `"outbox_relay_checkpoints" is locked (ExclusiveLock) by process`)
	s.tick(config)
	s.require("/healthz", http.StatusOK, "ok")
	release()
	s.await("/metrics", http.StatusOK, `kind="table_locked"} 0`)
	s.await("/metrics", http.StatusOK, "outbox_relay_events_recorded_total 1\n")
}

// An outage is no stall, however long: a restart does not fix it. The relay is
// not ready meanwhile, and says why.
func TestOutagesAreNoStall(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newEnds(t)
	nats := testenv.NewProxy(t, strings.TrimPrefix(e.nats, "nats://"))
	e.nats = "nats://" + nats.Addr()
	server := e.sql.Config()
	postgres := testenv.NewProxy(t, net.JoinHostPort(server.Host, strconv.Itoa(int(server.Port))))
	e.through(t, postgres.Addr())
	config := e.config()
	config.StallAfter = time.Second
	s := serve(t, config)
	s.run()
	s.await("/readyz", http.StatusOK, "streaming")

	nats.Stall(true) // a frozen server: connections stand, and nobody answers
	e.exec(t, insertOne)
	s.await("/readyz", http.StatusServiceUnavailable, "publishing to the stream is interrupted")
	s.tick(config)
	s.await("/healthz", http.StatusOK, "ok, since a restart would not help: streaming: publishing to the stream is interrupted")
	nats.Stall(false)
	s.await("/readyz", http.StatusOK, "streaming")
	s.await("/healthz", http.StatusOK, "ok")

	postgres.Refuse(true)
	postgres.Cut()
	s.await("/readyz", http.StatusServiceUnavailable, "starting: connect to Postgres")
	s.tick(config)
	s.await("/healthz", http.StatusOK, "ok, since a restart would not help: starting: connect to Postgres")
	postgres.Refuse(false)
	s.await("/readyz", http.StatusOK, "streaming")
}

// With rows, events wait for the rest of their transaction. A restart would only read it again.
func TestEventsThatAwaitTheirCommitAreNoStall(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newEnds(t)
	server := e.sql.Config()
	postgres := testenv.NewProxy(t, net.JoinHostPort(server.Host, strconv.Itoa(int(server.Port))))
	e.through(t, postgres.Addr())
	config := e.config()
	config.StallAfter, config.Table.Columns.FollowsRows = time.Second, true
	s := serve(t, config)
	s.run()
	s.await("/readyz", http.StatusOK, "streaming")
	e.exec(t, insertOne)
	testenv.Eventually(t, "the end of the first sweep", func() bool { return s.relay.Status().Totals.Recorded == 1 })

	postgres.Throttle(8 << 10) // the last insert takes more than a minute
	e.exec(t, `insert into events (aggregate_type, event_type, payload)
		select 'order', 'placed', to_jsonb(repeat('x', size)) from unnest(array[1, 1, 600000]) size`)
	testenv.Eventually(t, "an event to be read", func() bool { return s.relay.Status().Unrecorded > 0 })
	s.tick(config)
	s.require("/healthz", http.StatusOK, "ok")
	if recorded := s.relay.Status().Totals.Recorded; recorded != 1 {
		t.Errorf("%d events are recorded before the commit was read, want 1", recorded)
	}
	postgres.Throttle(0)
	testenv.Eventually(t, "all events to be recorded", func() bool { return s.relay.Status().Totals.Recorded == 4 })
}

// A standby does its part, and waits for as long as it takes.
func TestStandbyIsWellAndReady(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	e := newEnds(t)
	first := serve(t, e.config())
	first.run()
	first.await("/readyz", http.StatusOK, "streaming")
	config := e.config()
	config.StallAfter = time.Second
	second := serve(t, config)
	second.run()
	second.await("/readyz", http.StatusOK, "standby")
	second.tick(config)
	second.require("/healthz", http.StatusOK, "ok")
}
