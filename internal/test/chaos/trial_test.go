package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// TestNATSTrials cuts off the relay's NATS server, and cuts the power of all servers. It reads CHAOS_NATS_VERSION and:
//
//	CHAOS_CUT_OFFS    the number of trials that cut a server off
//	CHAOS_POWER_CUTS  the number of trials that cut the power
//	CHAOS_SEED        the seed of the first trial of each kind. The others have the next seeds. Even ones use own, and odd ones any
//	CHAOS_RELEASE     a commit or tag whose relay runs instead of this checkout's
//	CHAOS_BINARY      the absolute path of a relay that runs instead
//	CHAOS_ONLY        only the faults whose name matches this
//	CHAOS_PLAN        only the modes that match this: "own stream" or "any stream"
func TestNATSTrials(t *testing.T) {
	testenv.Full(t)
	chosen := readSettings(t)
	shared := servers{cluster: testenv.Postgres(t), natsBinary: testenv.NATSBinary(t, chosen.nats)}
	binary := chooseRelayBinary(t)
	counts := &tally{counts: map[string]int{}}
	t.Cleanup(func() { t.Logf("CHAOS_SEED=%d:\n%s", chosen.seed, counts) })
	for _, f := range []struct {
		name   string
		trials uint64
		run    func(*trial)
	}{
		{"cut off", testenv.Number[uint64](t, "CHAOS_CUT_OFFS", 2), runCutOff},
		{"power cut", testenv.Number[uint64](t, "CHAOS_POWER_CUTS", 6), runPowerCut},
	} {
		for seed := chosen.seed; seed < chosen.seed+f.trials; seed++ {
			mode := []string{"own", "any"}[seed%2]
			if !chosen.only.MatchString(f.name) || !chosen.plan.MatchString(mode+" stream") {
				continue
			}
			t.Run(fmt.Sprintf("%s %s seed %d", f.name, mode, seed), func(t *testing.T) {
				t.Parallel()
				tr := &trial{T: t, seed: seed, mode: mode, fault: f.name, shared: shared, binary: binary, counts: counts,
					random: rand.New(rand.NewPCG(seed, 0)), received: map[int]bool{}}
				tr.count("trials", 1)
				f.run(tr)
			})
		}
	}
}

func chooseRelayBinary(t *testing.T) string {
	if binary := os.Getenv("CHAOS_BINARY"); binary != "" {
		return binary
	}
	if release := os.Getenv("CHAOS_RELEASE"); release != "" {
		return testenv.ReleaseBinary(t, release)
	}
	return testenv.Binary(t, ".")
}

// tally counts the outcomes, remedies and exceptions of all trials. It is safe for concurrent use.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(name string, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts[name] += n
}

func (t *tally) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(t.counts)) {
		lines = append(lines, fmt.Sprintf("%5d %s", t.counts[name], name))
	}
	return strings.Join(lines, "\n")
}

// trial is one fault of NATS on new servers, judged by the events that a durable consumer receives. A season can't have
// such a fault, since its witness relies on a stream that keeps its messages.
type trial struct {
	*testing.T
	seed   uint64
	random *rand.Rand
	mode   string
	fault  string
	shared servers
	binary string
	counts *tally

	// site has the database, the NATS servers and the test's connections. It has no relays, writers or witness.
	site  *season
	env   map[string]string
	relay *testenv.Relay

	// committed is the number of the last event. Events are numbered from 1 in commit order.
	committed int
	// received has the numbers of the events that the consumer has received.
	received map[int]bool
}

const (
	consumerName = "billing"
	// eventPrefix is the start of an event's payload. It can be found in a server's files.
	eventPrefix = `"event %d `
	// eventPadding gives a message about 1 kB, so that a trial fills more than one of the smallest blocks.
	eventPadding = 600
	// confirmDelay outlasts a power cut and the elections after it. It is no longer, since a repair waits for it twice.
	confirmDelay = 40 * time.Second
	// trialPatience limits each wait for the relay. It covers a move to another server, and the wait for late copies.
	trialPatience = 100 * time.Second
)

func (tr *trial) count(name string, n int) {
	tr.Helper()
	tr.Logf("%s: %d", name, n)
	tr.counts.add(fmt.Sprintf("%s, %s: %s", tr.fault, tr.mode, name), n)
}

func (tr *trial) tossCoin() bool { return tr.random.IntN(2) == 0 }

// setUp starts a server for each replica, creates the stream and the consumer, and waits until the relay streams.
func (tr *trial) setUp(stream jetstream.StreamConfig, hasConfirmDelay bool) {
	s := &season{T: tr.T}
	tr.site = s
	s.database.url = testenv.Database(tr.T, tr.shared.cluster)
	tr.Cleanup(s.hangUp)
	config := ""
	if stream.Replicas > 1 && strings.Contains(tr.shared.natsBinary, "v2.10.") {
		config = testenv.NoRoutePool
	}
	s.nats.nodes = testenv.ConfiguredNATS(tr.T, tr.shared.natsBinary, stream.Replicas, config)
	s.dial()
	stream.Name = streamName
	stream.Subjects = []string{"events.*.*"}
	s.jetStream("create the stream", func(ctx context.Context) error {
		_, err := s.nats.js.CreateStream(ctx, stream)
		return err
	})
	tr.createConsumer(jetstream.ConsumerConfig{})
	tr.env = map[string]string{
		"OUTBOX_POSTGRES_URL": s.database.url,
		"OUTBOX_SLOT":         testenv.SlotName(tr, s.database.url),
		"OUTBOX_NATS_URL":     strings.Join(s.nats.nc.Servers(), ","),
		"OUTBOX_STREAM_MODE":  tr.mode,
		"OUTBOX_HTTP_ADDR":    fmt.Sprintf("127.0.0.1:%d", testenv.FreePort(tr)),
	}
	if hasConfirmDelay {
		tr.env["OUTBOX_CONFIRM_DELAY"] = confirmDelay.String()
	}
	tr.requireCommand("migrate")
	tr.startRelay()
	tr.relay.WaitLog("msg=streaming")
}

func (tr *trial) startRelay() { tr.relay = testenv.StartBinary(tr.T, tr.binary, tr.env) }

func (tr *trial) runCommand(args ...string) (output string, code int) {
	command := testenv.StartBinary(tr.T, tr.binary, tr.env, args...)
	code = command.Wait(recovery)
	return command.Logs(), code
}

func (tr *trial) requireCommand(args ...string) {
	tr.Helper()
	if output, code := tr.runCommand(args...); code != 0 {
		tr.Fatalf("%v ended with exit code %d:\n%s", args, code, output)
	}
}

// commitEvents inserts the next n events in one transaction.
func (tr *trial) commitEvents(n int) {
	tr.site.exec(`insert into events (aggregate_type, event_type, aggregate_id, payload)
		select 'order', 'placed', 'order-1', to_jsonb('event ' || i || ' ' || repeat('x', $3)) from generate_series($1::int, $2::int) i`,
		tr.committed+1, tr.committed+n, eventPadding)
	tr.committed += n
}

func (tr *trial) parseEvent(payload []byte) (number int) {
	_, err := fmt.Sscanf(string(payload), eventPrefix, &number)
	tr.site.must(err)
	return number
}

func (tr *trial) isAllPublished() bool {
	return ask[bool](tr.site, `select not exists (select from events where status <> 'published')`)
}

func (tr *trial) createConsumer(config jetstream.ConsumerConfig) {
	config.Durable = consumerName
	config.AckWait = 2 * time.Second
	tr.site.jetStream("create the consumer", func(ctx context.Context) error {
		_, err := tr.site.nats.js.CreateConsumer(ctx, streamName, config)
		return err
	})
}

func (tr *trial) readConsumer() (info *jetstream.ConsumerInfo) {
	tr.site.jetStream("read the consumer's state", func(ctx context.Context) error {
		consumer, err := tr.site.nats.js.Consumer(ctx, streamName, consumerName)
		if err != nil {
			return err
		}
		info = consumer.CachedInfo()
		return checkLeader(info.Cluster)
	})
	return info
}

func checkLeader(cluster *jetstream.ClusterInfo) error {
	if cluster != nil && cluster.Leader == "" {
		return errors.New("no leader is elected")
	}
	return nil
}

// consume receives and acknowledges up to limit messages. It ignores errors, since its callers try again.
func (tr *trial) consume(limit int) {
	ctx, cancel := context.WithTimeout(tr.Context(), 2*time.Second)
	defer cancel()
	consumer, err := tr.site.nats.js.Consumer(ctx, streamName, consumerName)
	if err != nil {
		return
	}
	batch, err := consumer.Fetch(limit, jetstream.FetchMaxWait(200*time.Millisecond))
	if err != nil {
		return
	}
	for m := range batch.Messages() {
		tr.received[tr.parseEvent(m.Data())] = true
		_ = m.DoubleAck(ctx)
	}
}

// consumeUpTo waits until the consumer has received that many different events.
func (tr *trial) consumeUpTo(n int) {
	tr.Helper()
	testenv.EventuallyWithin(tr.T, trialPatience, fmt.Sprintf("the consumer to receive %d events", n), func() bool {
		if len(tr.received) < n {
			tr.consume(n - len(tr.received))
		}
		return len(tr.received) >= n
	})
}

// storedEvent is a message of the stream.
type storedEvent struct {
	number   int
	sequence uint64
	time     time.Time
}

// readStream returns the messages that the stream's leader has, and its last sequence.
func (tr *trial) readStream() (events []storedEvent, last uint64) {
	var stream jetstream.Stream
	tr.site.jetStream("read the stream's state", func(ctx context.Context) (err error) {
		stream, err = tr.site.nats.js.Stream(ctx, streamName)
		if err != nil {
			return err
		}
		return checkLeader(stream.CachedInfo().Cluster)
	})
	last = stream.CachedInfo().State.LastSeq
	for sequence := uint64(1); sequence <= last; sequence++ {
		tr.site.jetStream("read a message", func(ctx context.Context) error {
			m, err := stream.GetMsg(ctx, sequence)
			if errors.Is(err, jetstream.ErrMsgNotFound) {
				return nil
			}
			if err == nil {
				events = append(events, storedEvent{tr.parseEvent(m.Data), sequence, m.Time})
			}
			return err
		})
	}
	return events, last
}

// formatEvents lists messages as sequence=event.
func formatEvents(events []storedEvent) string {
	var all []string
	for _, e := range events {
		all = append(all, fmt.Sprintf("%d=%d", e.sequence, e.number))
	}
	return strings.Join(all, " ")
}
