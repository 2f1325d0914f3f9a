package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// changed is how many events are in flight when something changes.
const changed = 10_000

// way is a relay's way to its stream: an account in a cluster of three servers that
// trust an operator. Its link can be held.
type way struct {
	*bundle
	operator *testenv.Operator
	account  *testenv.Account
	nodes    []*testenv.NATSProcess
	link     *testenv.Proxy
	creds    string    // path of the relay's credentials file
	expires  time.Time // when they do; zero: never
	taken    []string  // ids of messages that are no longer in the stream
}

// reload has all servers load their configuration, with that in it.
func (w *way) reload(more string) {
	for _, node := range w.nodes {
		node.Reload(w.operator.Config() + more)
	}
}

// limit changes the limits of the account.
func (w *way) limit(edit func(*jwt.OperatorLimits)) {
	edit(&w.account.Limits)
	w.account.Push(w.nodes)
}

// edit changes the stream.
func (w *way) edit(change func(*jetstream.StreamConfig)) {
	w.Helper()
	config := w.stream().CachedInfo().Config
	change(&config)
	_, err := w.js.UpdateStream(w.Context(), config)
	w.must(err)
}

// refused is how the relay says that the stream refuses events.
const refused = `"publishing is interrupted" error="the stream refuses a message: `

// change is one of something that lies on the way to the stream.
type change struct {
	name   string
	make   func(*way)
	says   string          // the log, before it is reverted; empty: nobody needs to know
	done   func(*way) bool // it has its effect; nil: that shows in the log
	lives  time.Duration   // how long the relay's user does at first; 0: for ever
	parks  bool            // events that are too large while it lasts
	ends   bool            // the relay stops, and is started again once it is reverted
	revert func(*way)
}

var changes = []change{
	{name: "max_payload of the account", says: "accepts at most 2000 (max_payload", parks: true,
		make:   func(w *way) { w.limit(func(l *jwt.OperatorLimits) { l.Payload = 2000 }) },
		revert: func(w *way) { w.limit(func(l *jwt.OperatorLimits) { l.Payload = -1 }) }},
	{name: "max_payload of the servers, loaded again", says: "accepts at most 2000 (max_payload", parks: true,
		make:   func(w *way) { w.reload("max_payload: 2000") },
		revert: func(w *way) { w.reload("") }},
	{name: "max_payload of a server, started again", says: "accepts at most 2000 (max_payload", parks: true,
		make:   func(w *way) { w.restart(0, "max_payload: 2000") },
		revert: func(w *way) { w.restart(0, "") }},
	{name: "max_msg_size", says: refused + "message size exceeds maximum allowed", parks: true,
		make:   func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.MaxMsgSize = 2000 }) },
		revert: func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.MaxMsgSize = -1 }) }},
	{name: "replicas",
		make:   func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.Replicas = 3 }) },
		done:   func(w *way) bool { return w.replicas() == 3 },
		revert: func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.Replicas = 1 }) }},
	{name: "placement",
		make: (*way).move,
		done: func(w *way) bool {
			info := w.stream().CachedInfo()
			return len(info.Cluster.Replicas) == 0 && info.Cluster.Leader == info.Config.Placement.Tags[0]
		},
		revert: (*way).move},
	{name: "more subjects",
		make:   func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.Subjects = []string{"events.>", "more.>"} }) },
		done:   func(*way) bool { return true },
		revert: func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.Subjects = []string{"events.*.*"} }) }},
	{name: "other subjects", says: "has subjects other.>, which do not cover events.*.*", ends: true,
		make:   func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.Subjects = []string{"other.>"} }) },
		revert: func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.Subjects = []string{"events.*.*"} }) }},
	{name: "max_msgs", says: refused + "maximum messages exceeded",
		make: func(w *way) {
			w.edit(func(c *jetstream.StreamConfig) {
				c.Discard, c.MaxMsgs = jetstream.DiscardNew, int64(w.last())+changed*3/4
			})
		},
		revert: func(w *way) {
			w.purge()
			w.edit(func(c *jetstream.StreamConfig) { c.MaxMsgs = -1 }) // more events may wait than were taken out
		}},
	{name: "max_bytes", says: refused + "maximum bytes exceeded",
		make: func(w *way) {
			used := int64(w.stream().CachedInfo().State.Bytes)
			w.edit(func(c *jetstream.StreamConfig) { c.Discard, c.MaxBytes = jetstream.DiscardNew, used+1<<20 })
		},
		revert: func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.MaxBytes = -1 }) }},
	{name: "storage of the account", says: refused + "resource limits exceeded for account",
		make: func(w *way) {
			used := int64(w.stream().CachedInfo().State.Bytes)
			w.limit(func(l *jwt.OperatorLimits) { l.DiskStorage = used + 1<<20 })
		},
		revert: func(w *way) {
			w.limit(func(l *jwt.OperatorLimits) { l.DiskStorage = -1 })
			if strings.HasPrefix(w.nc.ConnectedServerVersion(), "2.10.") { // it counts what it has refused until it is started again
				w.restart(w.leader(), "")
			}
		}},
	{name: "TTL of messages", // which can't be forbidden again
		make:   func(w *way) { w.edit(func(c *jetstream.StreamConfig) { c.AllowMsgTTL = true }) },
		done:   func(*way) bool { return true },
		revert: func(*way) {}},
	{name: "a user that expires", says: `"NATS reports an error" error="nats: auth`, lives: 12 * time.Second,
		make: func(w *way) {
			testenv.Eventually(w, "the user's end", func() bool { return time.Now().After(w.expires) })
		},
		revert: func(w *way) { w.account.Creds(w.creds) }},
}

// restart starts a server again, with that in its configuration. The relay is
// connected to the first one.
func (w *way) restart(node int, more string) {
	w.nodes[node].Terminate()
	w.nodes[node].Configure(w.operator.Config() + more)
	w.nodes[node].Start()
}

// leader returns the server that leads the stream.
func (w *way) leader() (node int) {
	w.Helper()
	_, err := fmt.Sscanf(w.stream().CachedInfo().Cluster.Leader, "node%d", &node)
	w.must(err)
	return node - 1
}

// move has the stream kept by another server, by the tag of that one.
func (w *way) move() {
	w.Helper()
	config := w.stream().CachedInfo().Config
	config.Placement = &jetstream.Placement{Tags: []string{fmt.Sprintf("node%d", (w.leader()+1)%len(w.nodes)+1)}}
	testenv.Eventually(w, "the end of an earlier move", func() bool {
		_, err := w.js.UpdateStream(w.Context(), config)
		return err == nil
	})
}

// read returns the ids of the stream's messages.
func (w *way) read() (ids []string) {
	w.Helper()
	consumer, err := w.js.OrderedConsumer(w.Context(), "EVENTS", jetstream.OrderedConsumerConfig{HeadersOnly: true})
	w.must(err)
	messages, err := consumer.Messages()
	w.must(err)
	defer messages.Stop()
	for range w.stream().CachedInfo().State.Msgs {
		m, err := messages.Next()
		w.must(err)
		ids = append(ids, m.Headers().Get("Nats-Msg-Id"))
	}
	return ids
}

// purge takes all messages out of the stream, which is full.
func (w *way) purge() {
	w.Helper()
	w.taken = w.read()
	w.must(w.stream().Purge(w.Context(), jetstream.WithPurgeSequence(w.last()+1)))
}

// replicas is how many servers have all of the stream.
func (w *way) replicas() int {
	cluster := w.stream().CachedInfo().Cluster
	n := 1
	for _, peer := range cluster.Replicas {
		if peer.Current {
			n++
		}
	}
	return n
}

// While 10,000 events are in flight, something on their way changes, and changes back.
// Each is stored once and in order, and the first warning names the cause.
func TestChangesOnTheWay(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "replicas")
	testenv.OneVersion(t)
	t.Parallel()
	operator := testenv.NewOperator(t)
	nodes := testenv.ConfiguredNATS(t, testenv.NATSBinary(t, os.Getenv("CHAOS_NATS_VERSION")), 3, operator.Config())
	for _, c := range changes {
		t.Run(c.name, func(t *testing.T) {
			w := &way{bundle: setup(t), operator: operator, nodes: nodes, link: testenv.NewProxy(t, nodes[0].Addr())}
			w.open(c.lives)
			w.pass(c)
		})
	}
}

// open makes an account, and a user each for the test and the relay, whose user
// expires if it lives for a time.
func (w *way) open(lives time.Duration) {
	w.nats.Stop()
	w.link.Hoard()
	w.account = w.operator.NewAccount(jwt.OperatorLimits{JetStreamLimits: jwt.JetStreamLimits{MemoryStorage: -1, DiskStorage: -1, Streams: -1, Consumer: -1}})
	w.account.Push(w.nodes)
	dir := w.TempDir()
	admin := filepath.Join(dir, "admin.creds")
	w.creds = filepath.Join(dir, "relay.creds")
	w.account.Creds(admin, func(u *jwt.UserClaims) { u.Permissions = jwt.Permissions{} })
	w.account.Creds(w.creds, func(u *jwt.UserClaims) {
		if lives > 0 {
			w.expires = time.Now().Add(lives)
			u.Expires = w.expires.Unix()
		}
	})
	for _, node := range w.nodes { // a server before 2.11 enables JetStream for an account once somebody uses it there
		var err error
		w.nc, err = nats.Connect(node.URL(), nats.UserCredentials(admin), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
		w.must(err)
		w.Cleanup(w.nc.Close)
		w.js, err = jetstream.New(w.nc)
		w.must(err)
		testenv.Eventually(w, "JetStream", func() bool {
			ctx, cancel := context.WithTimeout(w.Context(), time.Second)
			defer cancel()
			_, err := w.js.AccountInfo(ctx)
			return err == nil
		})
	}
	w.serveMetrics()
	for name, value := range map[string]string{"NATS_URL": "nats://" + w.link.Addr(), "NATS_CREDS": w.creds, "NATS_USER": "", "NATS_PASSWORD": "", "MAX_INFLIGHT": fmt.Sprint(changed)} {
		w.env["OUTBOX_"+name] = value
	}
	w.env["OUTBOX_STREAM_REPLICAS"] = "1" // The changes add replicas, and move the only one.
}

// flood inserts n events, one in 500 of them large.
func (w *way) flood(n int) (ids []string) {
	w.Helper()
	rows, err := w.sql.Query(w.Context(), `insert into events (aggregate_type, event_type, payload)
		select 'order', case when i % 500 = 250 then 'large' else 'small' end, to_jsonb(repeat('x', case when i % 500 = 250 then 3000 else 10 end))
		from generate_series(1, $1) i returning id`, n)
	w.must(err)
	ids, err = pgx.CollectRows(rows, pgx.RowTo[string])
	w.must(err)
	return ids
}

// pass has events pass while c happens.
func (w *way) pass(c change) {
	w.Helper()
	r := w.streaming()
	ids := w.fill()
	c.make(w)
	w.link.Stall(false)
	if c.ends {
		requireEnd(w, r, 1, c.says)
	}
	testenv.Eventually(w, "an effect", func() bool {
		ids = append(ids, w.flood(100)...)
		return strings.Contains(r.Logs(), c.says) && (c.done == nil || c.done(w))
	})
	c.revert(w)
	if c.ends {
		r = w.streaming()
	}
	testenv.Eventually(w, "large events to be taken", func() bool { // the relay may have asked for the limit a moment ago
		last := w.flood(500)
		ids = append(ids, last...)
		w.requireStatus("published", last[499:])
		return w.count(`select count(*) from events where id = any ($1) and status = 'published'`, last) == len(last)
	})

	var parked []string
	w.must(w.sql.QueryRow(w.Context(), `select coalesce(array_agg(id order by id), '{}') from events where id = any ($1) and status = 'failed'`, ids).Scan(&parked))
	if len(parked) > 0 && !c.parks {
		w.Errorf("%d events are parked", len(parked))
	}
	w.exec(`select outbox_retry(variadic $1)`, parked)
	ids = slices.Concat(slices.DeleteFunc(ids, func(id string) bool { return slices.Contains(parked, id) }), parked)
	w.requireStatus("published", ids)
	w.Logf("%d events, %d of them parked; warnings:\n%s", len(ids), len(parked), strings.Join(warnings(r), ""))
	got := append(w.taken, w.read()...)
	// A server that begins to replicate a stream has once stored a message that didn't follow the last one
	// (2.15.2, under much load). Then the relay says so, and sends what is missing.
	if strings.Contains(r.Logs(), "events stored out of order") {
		slices.Sort(got)
		slices.Sort(ids)
	}
	if diff := firstDifference(got, ids); diff != "" {
		w.Error(diff)
	}
	requireLeaves(w, r)
}

// fill inserts events until the relay's window is full of them. The link to NATS is held
// then: some are stored, and unanswered, and the others are on their way.
func (w *way) fill() []string {
	w.Helper()
	inflight := func() float64 { return w.metric("outbox_relay_inflight_events") }
	w.link.Delay(time.Second) // so that the link can be held before all is answered
	ids := w.flood(changed + changed/5)
	testenv.Eventually(w, "an answer to the first event, which goes alone", func() bool { return inflight() > 1 })
	w.link.Stall(true)
	w.link.Delay(0)
	testenv.Eventually(w, "a full window", func() bool {
		return inflight() == changed || !w.expires.IsZero() && time.Now().After(w.expires)
	})
	return ids
}

// causedByOtherTests matches warnings that don't depend on the test itself: tests share a cluster and a machine.
var causedByOtherTests = regexp.MustCompile(`the slot still waits for an open transaction|the sweep is slow`)

// warnings returns what the relay has warned of, unless other tests can be the cause.
func warnings(r *testenv.Relay) (lines []string) {
	for line := range strings.Lines(r.Logs()) {
		isWarning := strings.Contains(line, "level=WARN") || strings.Contains(line, "level=ERROR")
		if isWarning && !causedByOtherTests.MatchString(line) {
			lines = append(lines, line)
		}
	}
	return lines
}
