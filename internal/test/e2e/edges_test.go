package e2e

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv"
)

// share adds subjects of others to the relay's stream.
func (b *bundle) share(subjects ...string) {
	b.Helper()
	config := b.stream().CachedInfo().Config
	config.Subjects = append(config.Subjects, subjects...)
	_, err := b.js.UpdateStream(b.Context(), config)
	b.must(err)
}

// others publish on a subject of their own, so many messages per second, until stop is called.
func (b *bundle) others(subject string, rate int) (stop func()) {
	ctx, cancel := context.WithCancel(b.Context())
	var publishing sync.WaitGroup
	publishing.Go(func() {
		began := time.Now()
		for n := 0; wait.For(ctx, time.Millisecond) == nil; {
			for ; n < int(time.Since(began).Seconds()*float64(rate)); n++ {
				_ = b.nc.Publish(subject, nil)
			}
		}
	})
	return func() { cancel(); publishing.Wait() }
}

// besideOthers lets others publish 200 messages per second to the relay's stream, and returns once the relay has
// seen one, with the ids of the events until then.
func (b *bundle) besideOthers(r *testenv.Relay) (ids []string, stop func()) {
	b.Helper()
	ids = b.insert(1)
	b.requireStatus("published", ids)
	b.share("audit.>")
	stop = b.others("audit.login", 200)
	testenv.Eventually(b, "a message of others to be seen", func() bool {
		ids = append(ids, b.insert(1)...)
		b.requireStatus("published", ids)
		return strings.Contains(r.Logs(), "other clients publish to the stream")
	})
	return ids, stop
}

// own returns the ids of the relay's messages.
func (b *bundle) own() (ids []string) {
	b.Helper()
	for _, m := range b.messages() {
		if strings.HasPrefix(m.Subject, "events.") {
			ids = append(ids, m.id)
		}
	}
	return ids
}

// Others publish 200 messages per second to the stream, on a subject of their own. Events continue, each once and
// in order, without a new session; and everybody is told why they go one at a time.
func TestOthersOnASubjectOfTheirOwn(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	// Not parallel: an event gets through only if the relay is quicker than the next message of the others.
	b := setup(t)
	r := b.streaming("HTTP_ADDR=127.0.0.1:0")
	ids, stop := b.besideOthers(r)
	for range 20 {
		ids = append(ids, b.insert(1)...)
		ids = append(ids, b.insert(50)...)
	}
	b.requireStatus("published", ids)
	r.WaitLog("other clients publish to the stream")
	r.WaitLog("audit.login")
	for _, command := range []string{"status", "doctor"} {
		b.saying(b.with(), "other clients publish to the stream on audit.login", command)
	}
	stop()
	if diff := firstDifference(b.own(), ids); diff != "" {
		t.Error(diff)
	}
	if n := strings.Count(r.Logs(), "msg=streaming"); n != 1 {
		t.Errorf("%d sessions", n)
	}
	if b.count(`select count(*) from outbox_relay_checkpoints where foreign_seen`) > 0 {
		t.Error("the messages count as ones that may be events")
	}
	if b.count(`select count(*) from outbox_relay_checkpoints where others_subject = 'audit.login'`) != 1 {
		t.Error("the checkpoint does not say who else publishes")
	}
	t.Logf("%d messages, %d events", b.last(), len(ids))
}

// A relay that was frozen wakes next to its successor, with events at hand that the other one has published meanwhile.
// It sends none of them again, although it can't read the stream as quickly as others publish there.
func TestTakeOverBesideOthers(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	first := b.streaming(noWindow)
	second := b.start(noWindow)
	second.WaitLog("standing by")
	ids, stop := b.besideOthers(first)
	first.Freeze() // longer than wal_sender_timeout
	ids = append(ids, b.insert(50)...)
	second.WaitLog("msg=streaming")
	b.requireStatus("published", ids)
	first.Thaw()
	first.WaitLog("session ended; retrying")
	ids = append(ids, b.insert(10)...)
	b.requireStatus("published", ids)
	stop()
	if diff := firstDifference(b.own(), ids); diff != "" {
		t.Error(diff)
	}
}

// A hub takes messages of 64 KiB, and its leaf node larger ones. An event in between makes the hub cut the
// leaf node's link, for everybody and without a word to the relay. It is left behind, and the others continue.
func TestEventThatOnlyTheHubRefuses(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "before others")
	testenv.OneVersion(t)
	for name, behind := range map[string]int{"before others": 30, "the last one": 0} {
		t.Run(name, func(t *testing.T) { eventThatOnlyTheHubRefuses(t, behind) })
	}
}

func eventThatOnlyTheHubRefuses(t *testing.T, behind int) {
	t.Parallel()
	port := testenv.FreePort(t)
	b := setupOn(t, testenv.Postgres(t), testenv.NATSOptions{MaxPayload: 64 << 10, Edit: func(o *server.Options) {
		o.JetStreamDomain = "hub"
		o.LeafNode.Host, o.LeafNode.Port = "127.0.0.1", port
	}})
	leaf := testenv.NATS(t, testenv.NATSOptions{NoJetStream: true, Edit: func(o *server.Options) {
		o.ServerName = "leaf"
		o.LeafNode.ReconnectInterval = 100 * time.Millisecond
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats", Host: fmt.Sprintf("127.0.0.1:%d", port)}}}}
	}})
	r := b.streaming("NATS_URL="+leaf.URL(), "NATS_DOMAIN=hub", "NATS_USER=", "NATS_PASSWORD=")
	ids := b.insert(3)
	var large string
	b.must(b.sql.QueryRow(t.Context(), `insert into events (aggregate_type, event_type, payload)
		values ('order', 'created', to_jsonb(repeat('x', 100000))) returning id`).Scan(&large))
	ids = append(ids, b.insert(behind)...)
	testenv.EventuallyWithin(t, 2*time.Minute, "the large event to be parked", func() bool {
		return b.count(`select count(*) from events where id = $1 and status = 'failed'`, large) == 1
	})
	b.requireStatus("published", ids)
	b.requireStream(ids)
	r.WaitLog("max_payload")
	if n := strings.Count(r.Logs(), "msg=streaming"); n != 1 {
		t.Errorf("%d sessions", n)
	}
	// A copy of it lands after all. The hub takes only a small one, so the row shrinks, too.
	b.exec(`update events set payload = '"x"' where id = $1`, large)
	b.publishCopy(large)
	ids = append(ids, b.insert(1)...)
	b.requireStatus("published", append(ids, large))
	if b.count(`select count(*) from outbox_relay_checkpoints where foreign_seen`) > 0 {
		t.Error("the copy counts as another publisher's")
	}
}

// An idle relay has seen the messages of others. When they are gone, it doesn't take them for events that were stored.
func TestOthersAreGoneWhileIdle(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	r := b.streaming()
	b.share("audit.>")
	ids := b.insert(3)
	b.requireStatus("published", ids)
	for range 2 {
		_, err := b.js.Publish(t.Context(), "audit.login", nil)
		b.must(err)
	}
	testenv.Eventually(t, "the checkpoint to pass them", func() bool {
		return b.count(`select stream_sequence from outbox_relay_checkpoints`) == int(b.last())
	})
	b.must(b.stream().Purge(t.Context(), jetstream.WithPurgeSubject("audit.>")))
	r.Kill()
	ids = append(ids, b.insert(5)...)
	r = b.streaming()
	b.requireStatus("published", ids)
	var stored []string
	for _, m := range b.messages() {
		stored = append(stored, m.id)
	}
	if diff := firstDifference(stored, ids); diff != "" {
		t.Error(diff)
	}
	requireLeaves(t, r)
}

// Two of three servers are down, and the third one is behind. Without a leader it answers from what it has: nothing is lost.
func TestServerWithoutALeaderIsBehind(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	nodes := testenv.NATSProcesses(t, testenv.NATSBinary(t, ""), 3)
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.URL())
	}
	r := b.start("NATS_URL="+strings.Join(urls, ","), "NATS_USER=", "NATS_PASSWORD=", "STREAM_REPLICAS=3")
	ids := b.insert(3)
	b.requireStatus("published", ids)
	nc, err := nats.Connect(strings.Join(urls, ","))
	b.must(err)
	defer nc.Close()
	js, err := jetstream.New(nc)
	b.must(err)
	stream, err := js.Stream(t.Context(), "EVENTS")
	b.must(err)
	follower := 0
	for fmt.Sprintf("node%d", follower+1) == stream.CachedInfo().Cluster.Leader {
		follower++
	}
	nodes[follower].Freeze()
	ids = append(ids, b.insert(100)...)
	b.requireStatus("published", ids)
	for i, n := range nodes {
		if i != follower {
			n.Kill()
		}
	}
	nodes[follower].Thaw()
	r.WaitLog("stream EVENTS has no leader")
	for i, n := range nodes {
		if i != follower {
			n.Start()
		}
	}
	ids = append(ids, b.insert(3)...)
	b.requireStatus("published", ids)
	requireLeaves(t, r)
}

// Others publish large messages while the relay is down. It asks for no more of them at once than its link takes.
func TestLargeMessagesOfOthersOnASlowLink(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	proxy := testenv.NewProxy(t, strings.TrimPrefix(b.nats.URL(), "nats://"))
	r := b.streaming("NATS_URL=nats://" + proxy.Addr())
	ids := b.insert(3)
	b.requireStatus("published", ids)
	requireLeaves(t, r)
	b.share("audit.>")
	for range 80 {
		_, err := b.js.Publish(t.Context(), "audit.file", make([]byte, 900_000))
		b.must(err)
	}
	proxy.Throttle(10 << 20)
	b.start("NATS_URL=nats://" + proxy.Addr())
	ids = append(ids, b.insert(3)...)
	b.requireStatus("published", ids)
	if n := b.nats.Server().NumSlowConsumers(); n > 0 {
		t.Errorf("the server has cut the connection %d times", n)
	}
}
