package examples

// This file runs replicas of the recorder under seeded faults, and requires each effect once and in order. With concurrency,
// that is the order of each key.

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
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

// maxPause is how long a consumer may pause after a fault has ended.
const maxPause = 20 * time.Second

// trialKeys is the number of aggregates.
const trialKeys = 7

// trialWindow applies with concurrency.
const trialWindow = 100

// maxBacklog is how far the publisher may be ahead. On a busy machine, single events are slower than the publisher.
const maxBacklog = 1500

// trialsAtOnce limits the trials that run side by side. Each has up to six busy processes, and eight trials starve each other on two cores.
const trialsAtOnce = 4

// trialVariant describes the servers and the consumer of a trial.
type trialVariant struct {
	natsVersion string
	nodes       int
	retention   jetstream.RetentionPolicy
	batch       int
	concurrency int
}

// faultTrial has two replicas, each behind proxies of its own, and a publisher that pauses only at maxBacklog.
type faultTrial struct {
	*inboxLab
	trialVariant
	postgres *pgserver.Cluster
	servers  []*testenv.NATSProcess
	random   *rand.Rand
	replicas [2]replica
	// released is the recorder of the last release.
	released []string
	// published is the number of the last event that the stream has acknowledged.
	published atomic.Int64
	// handled is the last count of the effects.
	handled atomic.Int64
}

type replica struct {
	process            *testenv.Process
	server             *testenv.NATSProcess
	toPostgres, toNATS *testenv.Proxy
}

// inboxFaults each hit one replica, or a server of both. A fault has ended when its function returns.
var inboxFaults = map[string]func(*faultTrial, *replica){
	"kill -9": func(f *faultTrial, r *replica) {
		r.process.Kill()
		f.start(r, f.recorder)
	},
	"restart": func(f *faultTrial, r *replica) {
		f.stop(r.process)
		f.start(r, f.recorder)
	},
	"SIGSTOP": func(f *faultTrial, r *replica) {
		r.process.Freeze()
		f.awaitProgress() // if this replica was handling events, the other one has taken over
		r.process.Thaw()
	},
	"cut from Postgres": func(_ *faultTrial, r *replica) { r.toPostgres.Cut() },
	"cut from NATS":     func(_ *faultTrial, r *replica) { r.toNATS.Cut() },
	"slow link": func(f *faultTrial, r *replica) {
		r.toNATS.Throttle(20_000)
		r.toNATS.Delay(20 * time.Millisecond)
		f.awaitEffects(20)
		r.toNATS.Throttle(0)
		r.toNATS.Delay(0)
	},
	"stray reader": func(f *faultTrial, _ *replica) {
		for range 2 {
			testenv.Eventually(f, "a delivery", f.takeOneMessage)
		}
	},
	"kill -9 of NATS": func(f *faultTrial, r *replica) {
		r.server.Kill()
		r.server.Start()
		f.awaitJetStream()
		if f.natsVersion == testenv.OldestNATS && f.nodes > 1 && f.retention == jetstream.WorkQueuePolicy {
			f.electOtherLeader(r.server)
		}
	},
	"NATS server cut off": func(f *faultTrial, r *replica) {
		r.server.CutOff()
		f.awaitProgressAfterElections()
		r.server.Rejoin()
		f.awaitJetStream()
	},
	// The server has synchronous_commit=off.
	"crash of Postgres": func(f *faultTrial, _ *replica) {
		f.must(f.postgres.Stop(f.Context(), pgserver.Immediate))
		f.must(f.postgres.Restart(f.Context()))
		f.sql = f.connect()
	},
	"synchronous standby away": func(f *faultTrial, _ *replica) {
		end := f.awaitAbsentStandby()
		testenv.Eventually(f, "a commit that waits", func() bool { return f.count(`select count(*) from pg_stat_activity where wait_event = 'SyncRep'`) > 0 })
		end()
	},
	"restore": func(f *faultTrial, r *replica) {
		backup := f.dumpDatabase(f.postgres)
		f.awaitProgress()
		f.awaitProgress() // the acks of the first hundred have arrived
		for i := range f.replicas {
			f.replicas[i].process.Kill()
		}
		f.restoreDatabase(f.postgres, backup)
		for i := range f.replicas {
			f.launch(&f.replicas[i], f.recorder)
		}
		f.runPrintedStatement(r.process, "inbox_read_again")
		for i := range f.replicas {
			f.replicas[i].process.WaitLog("consuming")
		}
	},
	// More events pass than the window has room for.
	"failing key": func(f *faultTrial, _ *replica) {
		f.exec(`insert into failing values (3)`)
		f.awaitEffects(trialKeys * trialWindow)
		f.exec(`delete from failing`)
	},
	"rollback, and a rolling deploy": func(f *faultTrial, _ *replica) {
		f.deploy(f.released)
		f.deploy(f.recorder)
	},
}

func TestInboxKeepsOrderUnderFaults(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	runFaultTrial(t, buildInboxInGo(t), trialVariant{nodes: 1, batch: 20, concurrency: 1})
}

func TestInboxKeepsEachKeyInOrderUnderFaults(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	runFaultTrial(t, buildInboxInGo(t), trialVariant{nodes: 1, batch: 5, concurrency: 4})
}

func TestInboxKeepsOrderUnderFaultsInAllVariants(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	running := make(chan struct{}, trialsAtOnce)
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		for _, version := range []string{"", testenv.OldestNATS} {
			for _, v := range []trialVariant{
				{version, 1, jetstream.LimitsPolicy, 1, 1},
				{version, 1, jetstream.WorkQueuePolicy, 20, 1},
				{version, 3, jetstream.LimitsPolicy, 20, 1},
				{version, 3, jetstream.WorkQueuePolicy, 1, 1},
				{version, 1, jetstream.LimitsPolicy, 1, 4},
				{version, 3, jetstream.WorkQueuePolicy, 20, 4},
			} {
				t.Run(fmt.Sprintf("NATS %s, %d nodes, %s, batch %d, concurrency %d", v.natsVersion, v.nodes, v.retention, v.batch, v.concurrency), func(t *testing.T) {
					t.Parallel()
					running <- struct{}{}
					t.Cleanup(func() { <-running })
					runFaultTrial(t, programs, v)
				})
			}
		}
	})
}

// runFaultTrial causes each fault INBOX_ROUNDS times. INBOX_SEED chooses their order, and the replica that each one hits.
func runFaultTrial(t *testing.T, programs inboxPrograms, variant trialVariant) {
	f := setupFaultTrial(t, programs, variant)
	faults := maps.Clone(inboxFaults)
	if variant.nodes == 1 {
		delete(faults, "NATS server cut off")
	}
	if variant.retention != jetstream.LimitsPolicy {
		delete(faults, "restore") // the stream no longer has the events
	}
	if variant.concurrency == 1 {
		delete(faults, "failing key")
	}
	if programs.isSQLOnly {
		delete(faults, "rollback, and a rolling deploy") // the last release has no such program
	} else {
		f.released = programs.buildReleasedRecorder(t, testenv.LastRelease().Commit)
	}
	names := slices.Repeat(slices.Sorted(maps.Keys(faults)), testenv.Number(t, "INBOX_ROUNDS", 1))
	f.random.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })

	stopPublisher := f.repeatUntilStopped(5*time.Millisecond, f.publishNext)
	f.awaitProgress()
	for _, name := range names {
		began := time.Now()
		faults[name](f, &f.replicas[f.random.IntN(2)])
		ended := time.Now()
		f.awaitProgress()
		t.Logf("%s took %s, and 100 more effects %s", name, ended.Sub(began).Round(time.Millisecond), time.Since(ended).Round(time.Millisecond))
	}
	stopPublisher()
	t.Logf("%d events, %d faults", f.published.Load(), len(names))
	f.awaitBacklog(int(f.published.Load()))
	if variant.concurrency == 1 {
		f.requireNumberedEffects(int(f.published.Load()))
	} else {
		f.requireEachKeyInOrder(int(f.published.Load()))
	}
}

// requireEachKeyInOrder requires one effect for each of the events from 1 to n.
func (s *shop) requireEachKeyInOrder(n int) {
	s.Helper()
	s.awaitCount(n, `select count(distinct payload -> 'n') from effects`)
	s.require(n, `select count(*) from effects`)
	s.require(0, `select count(*) from (select n, lag(n) over (partition by n % $1 order by number) as before
		from (select (payload -> 'n')::int as n, number from effects) as e) as pairs where n < before`, trialKeys)
	s.require(0, `select count(*) from dead_letters`)
}

// newKeyedEvent returns event n, which has one of trialKeys aggregates.
func newKeyedEvent(n int64) *nats.Msg {
	header := nats.Header{"ce-id": {fmt.Sprint(n)}, "ce-subject": {fmt.Sprint(n % trialKeys)}}
	return &nats.Msg{Subject: "events.order.placed", Header: header, Data: fmt.Appendf(nil, `{"n": %d}`, n)}
}

// deploy replaces one replica after the other.
func (f *faultTrial) deploy(program []string) {
	for i := range f.replicas {
		f.stop(f.replicas[i].process)
		f.start(&f.replicas[i], program)
		f.awaitProgress()
	}
}

func setupFaultTrial(t *testing.T, programs inboxPrograms, variant trialVariant) *faultTrial {
	f := &faultTrial{trialVariant: variant}
	f.random = rand.New(rand.NewPCG(testenv.Number[uint64](t, "INBOX_SEED", 1), 0))
	f.postgres = testenv.OwnPostgres(t, map[string]string{"synchronous_commit": "off", "wal_writer_delay": "10s"})
	f.inboxLab = newInboxLab(setupOn(t, f.postgres.URL("postgres")), programs, variant.batch)
	f.servers = f.useNATSProcesses(variant.natsVersion, variant.nodes, variant.retention)
	f.exec(`set synchronous_commit = local; create sequence attempts; create table failing (key int);
		create function fail_sometimes() returns trigger language plpgsql as $$ begin
			if nextval('public.attempts') % 300 = 0 then raise 'a passing error'; end if;
			if (new.payload -> 'n')::int % ` + fmt.Sprint(trialKeys) + ` in (table public.failing) then raise 'a lasting error'; end if;
			return new; end $$;
		create trigger fail_sometimes before insert on effects for each row execute function fail_sometimes()`)
	for i := range f.replicas {
		r := &f.replicas[i]
		r.server = f.servers[i%len(f.servers)]
		r.toPostgres = testenv.NewProxy(t, fmt.Sprint("127.0.0.1:", f.postgres.Port()))
		r.toNATS = testenv.NewProxy(t, r.server.Addr())
		f.start(r, f.recorder)
	}
	return f
}

// useNATSProcesses replaces the lab's NATS server. The lab's own client uses the last node.
func (l *inboxLab) useNATSProcesses(version string, nodes int, retention jetstream.RetentionPolicy) []*testenv.NATSProcess {
	servers := testenv.NATSProcesses(l, testenv.NATSBinary(l, version), nodes)
	nc, err := nats.Connect(servers[nodes-1].URL(), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
	l.must(err)
	l.Cleanup(nc.Close)
	l.js, err = jetstream.New(nc)
	l.must(err)
	testenv.Eventually(l, "the stream", func() bool {
		ctx, cancel := context.WithTimeout(l.Context(), 2*time.Second)
		defer cancel()
		_, err := l.js.CreateStream(ctx, jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.*.*"}, Retention: retention, Replicas: nodes})
		return err == nil
	})
	return servers
}

// takeOneMessage pulls a message for the recorder's durable consumer, and never answers. It reports whether it got one.
func (s *shop) takeOneMessage() bool {
	ctx, cancel := context.WithTimeout(s.Context(), time.Second)
	defer cancel()
	consumer, err := s.js.Consumer(ctx, "EVENTS", "recorder")
	if err == nil {
		_, err = consumer.Next(jetstream.FetchContext(ctx))
	}
	return err == nil
}

// awaitJetStream waits until every server answers for the stream.
func (f *faultTrial) awaitJetStream() {
	for _, server := range f.servers {
		testenv.Eventually(f, "JetStream", func() bool {
			nc, err := nats.Connect(server.URL())
			if err != nil {
				return false
			}
			defer nc.Close()
			answer, err := nc.Request("$JS.API.STREAM.INFO.EVENTS", nil, time.Second)
			return err == nil && !strings.Contains(string(answer.Data), `"error"`)
		})
	}
}

// electOtherLeader takes the step of docs/rare-faults.md for a work queue's consumer that waits after a crash.
func (f *faultTrial) electOtherLeader(crashed *testenv.NATSProcess) {
	name := fmt.Sprint("node", slices.Index(f.servers, crashed)+1)
	testenv.Eventually(f, "a leader other than "+name, func() bool {
		consumer, err := f.js.Consumer(f.Context(), "EVENTS", "recorder")
		if err != nil {
			return false
		}
		leader := consumer.CachedInfo().Cluster.Leader
		if leader == name {
			_, _ = f.js.Conn().Request("$JS.API.CONSUMER.LEADER.STEPDOWN.EVENTS.recorder", nil, time.Second) // the next round checks the result
		}
		return leader != name && leader != ""
	})
}

func (f *faultTrial) start(r *replica, program []string) {
	f.launch(r, program)
	r.process.WaitLog("consuming")
}

func (f *faultTrial) launch(r *replica, program []string) {
	f.awaitJetStream()
	env := map[string]string{"DATABASE_URL": "postgres://postgres@" + r.toPostgres.Addr() + "/postgres",
		"NATS_URL": "nats://" + r.toNATS.Addr(), "TIMEOUT_MILLIS": "1000", "QUIET": "1"}
	if f.concurrency > 1 {
		env["CONCURRENCY"] = fmt.Sprint(f.concurrency)
		env["WINDOW"] = fmt.Sprint(trialWindow)
		env["GIVE_UP_MILLIS"] = "2000"
	}
	r.process = f.startProgram(program, env)
}

// publishNext tries until the stream has the next event. If an answer is lost, the stream may get it twice. A message that the filter skips
// follows it, so that the ack floor passes messages without an effect.
func (f *faultTrial) publishNext(ctx context.Context) error {
	n := f.published.Load() + 1
	if n > f.handled.Load()+maxBacklog {
		return nil
	}
	for {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		_, err := f.js.PublishMsg(attempt, newKeyedEvent(n))
		cancel()
		if err == nil || f.Context().Err() != nil {
			f.published.Store(n)
			_ = f.js.Conn().Publish("events.user.created", nil)
			return err
		}
	}
}

func (f *faultTrial) countEffects() int {
	effects := f.count(`select count(*) from effects`)
	f.handled.Store(int64(effects))
	return effects
}

func (f *faultTrial) awaitProgress() { f.awaitEffects(100) }

// awaitEffects waits for so many more effects. The first must come within maxPause.
func (f *faultTrial) awaitEffects(more int) {
	before := f.countEffects()
	testenv.EventuallyWithin(f, maxPause, "the next effect", func() bool { return f.countEffects() > before })
	testenv.Eventually(f, "more effects", func() bool { return f.countEffects() > before+more })
}

// awaitProgressAfterElections is awaitProgress without the limit, since NATS can take long to notice that a leader is gone.
func (f *faultTrial) awaitProgressAfterElections() {
	f.awaitBacklog(int(f.published.Load()) + 100)
}

// awaitBacklog waits until the number of effects reaches goal. The time limit starts again after every 100 effects, since
// a busy machine can take long for a whole backlog.
func (f *faultTrial) awaitBacklog(goal int) {
	for handled := f.countEffects(); handled < goal; handled = f.countEffects() {
		next := min(handled+100, goal)
		testenv.Eventually(f, fmt.Sprintf("effect %d of %d", next, goal), func() bool { return f.countEffects() >= next })
	}
}
