package examples

// This file runs replicas of the recorder on numbered events, and requires each effect once and in order.

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// requireNumberedEffects waits for the effect of event n. The effects must then be those of the events 1 to n, in that order.
func (s *shop) requireNumberedEffects(n int) {
	s.Helper()
	testenv.Eventually(s, fmt.Sprint("the effect of event ", n), func() bool { return s.count(`select count(*) from effects where (payload -> 'n')::int = $1`, n) > 0 })
	misplaced := s.count(`select count(*) from (select (payload -> 'n')::int <> row_number() over (order by number) as is_misplaced from effects) as e where is_misplaced`)
	if effects := s.count(`select count(*) from effects`); effects != n || misplaced > 0 {
		s.Errorf("%d events have %d effects, of which %d are out of order", n, effects, misplaced)
	}
	s.require(0, `select count(*) from dead_letters`)
}

// sendNumbered publishes the events from first to last. Each payload has so many bytes of padding.
func (s *shop) sendNumbered(first, last, padding int) {
	s.Helper()
	for n := first; n <= last; n++ {
		s.send(nats.Header{"ce-id": {fmt.Sprint(n)}}, fmt.Sprintf(`{"n": %d}%s`, n, strings.Repeat(" ", padding)))
	}
}

// faultTrial has two replicas, each behind proxies of its own, and a publisher that never pauses.
type faultTrial struct {
	*inboxLab
	server   *testenv.NATSProcess
	random   *rand.Rand
	replicas [2]replica
	// published is the number of the last event that the stream has acknowledged.
	published atomic.Int64
}

type replica struct {
	process            *testenv.Process
	toPostgres, toNATS *testenv.Proxy
}

// inboxFaults each hit one replica, or the server of both.
var inboxFaults = map[string]func(*faultTrial, *replica){
	"kill -9": func(f *faultTrial, r *replica) {
		r.process.Kill()
		f.start(r)
	},
	"restart": func(f *faultTrial, r *replica) {
		f.stop(r.process)
		f.start(r)
	},
	"SIGSTOP": func(f *faultTrial, r *replica) {
		r.process.Freeze()
		f.awaitProgress() // if this replica was handling events, the other one has taken over
		r.process.Thaw()
	},
	"cut from Postgres": func(_ *faultTrial, r *replica) { r.toPostgres.Cut() },
	"cut from NATS":     func(_ *faultTrial, r *replica) { r.toNATS.Cut() },
	"a process that dies with one message": func(f *faultTrial, _ *replica) {
		testenv.Eventually(f, "a delivery", f.takeOneMessage)
	},
	"kill -9 of NATS": func(f *faultTrial, _ *replica) {
		f.server.Kill()
		f.server.Start()
	},
}

func TestInboxKeepsOrderUnderFaults(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	runFaultTrial(t, buildInboxInGo(t), "", jetstream.LimitsPolicy, 20)
}

func TestInboxKeepsOrderUnderFaultsInAllVariants(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		for _, version := range []string{"", testenv.OldestNATS} {
			for _, retention := range []jetstream.RetentionPolicy{jetstream.LimitsPolicy, jetstream.WorkQueuePolicy} {
				for _, batch := range []int{1, 20} {
					t.Run(fmt.Sprintf("NATS %s %s batch %d", version, retention, batch), func(t *testing.T) {
						t.Parallel()
						runFaultTrial(t, programs, version, retention, batch)
					})
				}
			}
		}
	})
}

// runFaultTrial causes each fault INBOX_ROUNDS times. INBOX_SEED chooses their order, and the replica that each one hits.
func runFaultTrial(t *testing.T, programs inboxPrograms, natsVersion string, retention jetstream.RetentionPolicy, batch int) {
	f := &faultTrial{inboxLab: newInboxLab(setupWithoutOutbox(t), programs, batch), random: rand.New(rand.NewPCG(testenv.Number[uint64](t, "INBOX_SEED", 1), 0))}
	f.server = testenv.NATSProcesses(t, testenv.NATSBinary(t, natsVersion), 1)[0]
	nc, err := nats.Connect(f.server.URL(), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
	f.must(err)
	defer nc.Close()
	f.js, err = jetstream.New(nc)
	f.must(err)
	f.createStream(retention)
	f.exec(`create sequence attempts;
		create function fail_sometimes() returns trigger language plpgsql as $$ begin
			if nextval('attempts') % 300 = 0 then raise 'a passing error'; end if; return new; end $$;
		create trigger fail_sometimes before insert on effects for each row execute function fail_sometimes()`)
	database, err := url.Parse(f.url)
	f.must(err)
	for i := range f.replicas {
		f.replicas[i] = replica{toPostgres: testenv.NewProxy(t, database.Host), toNATS: testenv.NewProxy(t, f.server.Addr())}
		f.start(&f.replicas[i])
	}

	stopPublisher := f.repeatUntilStopped(2*time.Millisecond, f.publishNext)
	names := slices.Repeat(slices.Sorted(maps.Keys(inboxFaults)), testenv.Number(t, "INBOX_ROUNDS", 2))
	f.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	for _, name := range names {
		f.awaitProgress()
		inboxFaults[name](f, &f.replicas[f.random.IntN(2)])
	}
	stopPublisher()
	t.Logf("%d events, %d faults", f.published.Load(), len(names))
	f.requireNumberedEffects(int(f.published.Load()))
}

// takeOneMessage pulls a message for the replicas' durable consumer, and never answers. It reports whether it got one.
func (f *faultTrial) takeOneMessage() bool {
	ctx, cancel := context.WithTimeout(f.Context(), time.Second)
	defer cancel()
	consumer, err := f.js.Consumer(ctx, "EVENTS", "recorder")
	if err == nil {
		_, err = consumer.Next(jetstream.FetchContext(ctx))
	}
	return err == nil
}

func (f *faultTrial) start(r *replica) {
	database, err := url.Parse(f.url)
	f.must(err)
	database.Host = r.toPostgres.Addr()
	testenv.Eventually(f, "JetStream", func() bool {
		ctx, cancel := context.WithTimeout(f.Context(), time.Second)
		defer cancel()
		_, err := f.js.Stream(ctx, "EVENTS")
		return err == nil
	})
	r.process = f.startProgram(f.recorder, map[string]string{"DATABASE_URL": database.String(), "NATS_URL": "nats://" + r.toNATS.Addr(),
		"TIMEOUT_MILLIS": "1000", "QUIET": "1"})
	r.process.WaitLog("consuming")
}

// publishNext tries until the stream has the next event. If an answer is lost, the stream may get it twice.
func (f *faultTrial) publishNext(ctx context.Context) error {
	n := f.published.Load() + 1
	for {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		_, err := f.js.PublishMsg(attempt, &nats.Msg{Subject: "events.order.placed", Header: nats.Header{"ce-id": {fmt.Sprint(n)}}, Data: fmt.Appendf(nil, `{"n": %d}`, n)})
		cancel()
		if err == nil || f.Context().Err() != nil {
			f.published.Store(n)
			return err
		}
	}
}

func (f *faultTrial) awaitProgress() {
	before := f.count(`select count(*) from effects`)
	testenv.Eventually(f, "more effects", func() bool { return f.count(`select count(*) from effects`) > before+100 })
}

// A rolling deploy goes from the inbox of 1.1.0 to the library, then turns batches on, and then off again.
func TestInboxDeploysBesideOtherVersions(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		l.restoreReleasedTables()
		l.exec(`create view effects as select number, jsonb_build_object('n', order_id) as payload from mails`)
		var published atomic.Int64
		awaitMoreMails := func() {
			goal := published.Load() + 300
			testenv.Eventually(t, "more mails", func() bool { return l.count(`select count(*) from mails`) > int(goal) })
		}
		old := l.startProgram(l.buildReleasedEmail(t), nil)
		stopPublisher := l.repeatUntilStopped(5*time.Millisecond, func(ctx context.Context) error {
			n := int(published.Add(1))
			_, err := l.js.PublishMsg(ctx, &nats.Msg{Subject: "events.order.placed", Header: nats.Header{"ce-id": {fmt.Sprint(n)}}, Data: []byte(formatOrder(n, "Ada"))})
			return err
		})
		for _, batch := range []string{"1", "20", "1"} {
			awaitMoreMails()
			next := l.startProgram(l.email, map[string]string{"BATCH": batch})
			next.WaitLog("consuming")
			awaitMoreMails()
			l.stop(old)
			old = next
		}
		stopPublisher()
		l.requireNumberedEffects(int(published.Load()))
	})
}

// Twice a batch of these exceeds the 64 MiB at which NATS disconnects a slow client.
func TestInboxTakesLargePayloadsInBatches(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 100)
		l.sendNumbered(1, 250, 1_000_000)
		proxy := testenv.NewProxy(t, strings.TrimPrefix(l.nats.URL(), "nats://"))
		proxy.Throttle(50 << 20)
		l.startProgram(l.recorder, map[string]string{"WHOLE_BATCH": "1", "NATS_URL": "nats://" + proxy.Addr()})
		l.requireNumberedEffects(250)
		if slow := l.nats.Server().NumSlowConsumers(); slow > 0 {
			t.Errorf("NATS has disconnected the consumer %d times", slow)
		}
	})
}

// The standby lacks the last commits, whose messages are acknowledged. The steps for that are in docs/restoring.md.
func TestInboxAfterFailoverOfItsDatabase(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		primary := testenv.OwnPostgres(t, nil)
		l := newInboxLab(setupOn(t, primary.URL("postgres")), programs, 20)
		proxy := testenv.NewProxy(t, fmt.Sprint("127.0.0.1:", primary.Port()))
		env := map[string]string{"DATABASE_URL": "postgres://postgres@" + proxy.Addr() + "/postgres"}
		p := l.startProgram(l.recorder, env)
		l.sendNumbered(1, 200, 0)
		l.requireNumberedEffects(200)
		l.must(primary.Stop(t.Context(), pgserver.Fast))
		standby := testenv.CopyPostgres(t, primary, "standby.signal", nil)
		l.must(primary.Restart(t.Context()))
		l.must(standby.Restart(t.Context()))
		l.sql = l.connect()
		l.sendNumbered(201, 300, 0)
		l.awaitIdle("recorder")

		l.must(primary.Stop(t.Context(), pgserver.Immediate))
		proxy.Redirect(fmt.Sprint("127.0.0.1:", standby.Port()))
		l.sendNumbered(301, 400, 0)
		p.WaitLog("read-only")
		l.url = standby.URL("postgres")
		l.sql = l.connect()
		l.exec(`select pg_promote()`)
		l.awaitIdle("recorder")
		l.require(300, `select count(*) from effects`)

		l.stop(p)
		l.must(l.js.DeleteConsumer(t.Context(), "EVENTS", "recorder"))
		l.startProgram(l.recorder, env)
		l.awaitIdle("recorder")
		l.require(400, `select count(*) from effects`)
		l.require(400, `select count(distinct payload) from effects`)
		l.require(0, `select count(*) from dead_letters`)
	})
}
