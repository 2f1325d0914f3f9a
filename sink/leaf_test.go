package sink

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/streamview"
)

// largePayload fits into a message, but not into an answer in base64.
const largePayload = 900_000

// leafLab is a stream on a hub, and a client behind a leaf node.
type leafLab struct {
	*testing.T
	hub    *Client
	stream jetstream.Stream
	client *Client
	log    *lines
}

// newLeafLab denies the client the requests that begin with these words.
func newLeafLab(t *testing.T, binary string, config jetstream.StreamConfig, denied ...string) *leafLab {
	t.Helper()
	const settings = "jetstream: {domain: %s, store_dir: %q}\nleafnodes: {%s}\n"
	link := fmt.Sprint("127.0.0.1:", testenv.FreePort(t))
	hub := testenv.ConfiguredNATS(t, binary, 1, fmt.Sprintf(settings, "hub", testenv.StoreDir, fmt.Sprintf("listen: %q", link)))[0]
	subjects := `"nothing"`
	for _, request := range denied {
		subjects += fmt.Sprintf(`, "$JS.hub.API.%s.>"`, request)
	}
	users := "no_auth_user: relay\nauthorization: {users: [{user: relay, password: x, permissions: {publish: {deny: [" + subjects + "]}}}]}\n"
	leaf := testenv.ConfiguredNATS(t, binary, 1, users+fmt.Sprintf(settings, "leaf", testenv.StoreDir, fmt.Sprintf(`remotes: [{url: "nats://%s"}]`, link)))[0]

	l := &leafLab{T: t}
	config.Name = "EVENTS"
	config.Subjects = []string{"events.>"}
	l.hub, _ = connectWithLog(t, Config{Servers: []string{hub.URL()}})
	testenv.Eventually(t, "the stream", func() bool {
		var err error
		l.stream, err = l.hub.js.CreateStream(t.Context(), config)
		return err == nil
	})
	l.client, l.log = connectWithLog(t, Config{Servers: []string{leaf.URL()}, Domain: "hub", Stream: StreamConfig{Name: "EVENTS"}})
	testenv.Eventually(t, "the link", func() bool { return l.client.TryInfo(t.Context(), "EVENTS") == nil })
	t.Cleanup(func() {
		if strings.Contains(leaf.Logs(), "maximum payload exceeded") {
			t.Error("an answer has cut the link")
		}
	})
	return l
}

func (l *leafLab) must(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

// publish stores a message whose id is its subject's last token. It has a header that a direct get adds, too.
func (l *leafLab) publish(id string, size int) {
	l.Helper()
	header := nats.Header{"Nats-Msg-Id": {id}, "Nats-Sequence": {"77"}, "Outbox-Position": {"1/0/1/1"}}
	_, err := l.hub.js.PublishMsg(l.Context(), &nats.Msg{Subject: "events." + id, Header: header, Data: make([]byte, size)})
	l.must(err)
}

// requireReadable compares each kind of read with that of a client of the hub.
func (l *leafLab) requireReadable() {
	ctx := l.Context()
	for _, id := range []string{"a", "deleted", "c"} {
		l.publish(id, largePayload)
	}
	l.publish("small", 10)
	l.publish("e", largePayload)
	l.must(l.stream.DeleteMsg(ctx, 2))

	if id, err := l.client.MessageID(ctx, "EVENTS", 5); id != "e" || err != nil {
		l.Errorf("message 5 is %q, %v", id, err)
	}
	for _, absent := range []uint64{2, 6} {
		if _, err := l.client.MessageID(ctx, "EVENTS", absent); !Gone(err) {
			l.Errorf("message %d: %v", absent, err)
		}
	}
	described, err := l.client.Describe(ctx, l.client.config.Stream)
	l.must(err)
	l.must(l.client.TryRead(ctx, described.Stream))
	got, err := l.client.Tail(ctx, described.Stream, 0, 10)
	l.must(err)
	want, err := l.hub.Tail(ctx, described.Stream, 0, 10)
	l.must(err)
	if !slices.Equal(got, want) {
		l.Errorf("the tail is\n%+v, want\n%+v", got, want)
	}
	if got, want := l.readThrough(l.client.View().ProtectingLeafLink()), l.readThrough(l.hub.View().Named("EVENTS")); got != want {
		l.Errorf("the view reads\n%s\nwant\n%s", got, want)
	}
	if l.log.has("denies a permission") {
		l.Error("the log reports an optional permission")
	}
	if info, err := l.stream.Info(ctx); err != nil || info.State.Consumers != 0 || info.State.Msgs != 4 {
		l.Errorf("the reads have changed the stream: %+v, %v", info, err)
	}
}

// readThrough returns a line for the result of each read.
func (l *leafLab) readThrough(view *streamview.Stream) string {
	ctx := l.Context()
	var text strings.Builder
	note := func(m *streamview.Message, err error) {
		l.must(err)
		if m == nil {
			fmt.Fprintln(&text, "none")
		} else {
			fmt.Fprintln(&text, m.Sequence, m.Subject, m.Stored.UnixNano(), m.Header, len(m.Payload))
		}
	}
	note(view.Next(ctx, 2, streamview.AnySubject))
	note(view.Next(ctx, 1, "events.e"))
	note(view.Next(ctx, 6, streamview.AnySubject))
	note(view.Last(ctx, "events.c"))
	note(view.Last(ctx, "events.*"))
	note(view.Last(ctx, "events.none"))
	info, err := view.Info(ctx)
	l.must(err)
	l.must(view.Scan(ctx, info.Config, 1, 4, func(m *streamview.Message) error {
		note(m, nil)
		return nil
	}))
	return text.String()
}

func TestLargeMessagesAreReadBehindALeafNode(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "direct")
	t.Parallel()
	for name, c := range map[string]struct {
		config jetstream.StreamConfig
		denied []string
	}{
		"direct":            {jetstream.StreamConfig{AllowDirect: true}, []string{"CONSUMER"}},
		"direct, workqueue": {jetstream.StreamConfig{AllowDirect: true, Retention: jetstream.WorkQueuePolicy}, nil},
		"direct is denied":  {jetstream.StreamConfig{AllowDirect: true}, []string{"DIRECT"}},
		"not direct":        {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			runWithEachNATS(t, func(t *testing.T, binary string) { newLeafLab(t, binary, c.config, c.denied...).requireReadable() })
		})
	}
}

// Without a direct get or a consumer, only a reader that protects events risks the link.
func TestLinkProtectingReaderRisksNoLink(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, c := range map[string]struct {
		config jetstream.StreamConfig
		denied []string
	}{
		"denied":    {jetstream.StreamConfig{AllowDirect: true}, []string{"DIRECT", "CONSUMER"}},
		"workqueue": {jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newLeafLab(t, testenv.NATSBinary(t, ""), c.config, c.denied...)
			readFirst := func(view *streamview.Stream) error {
				_, err := view.Info(t.Context())
				l.must(err)
				m, err := view.Next(t.Context(), 1, streamview.AnySubject)
				if m == nil && err == nil {
					t.Error("the message is missing")
				}
				return err
			}
			l.publish("small", 10)
			l.must(readFirst(l.client.View().ProtectingLeafLink()))

			l.publish("half", largePayload/2)
			l.publish("other-half", largePayload/2)
			if err := readFirst(l.client.View().ProtectingLeafLink()); !errors.Is(err, streamview.ErrMayCutLink) {
				t.Errorf("the link-protecting reader returns %v", err)
			}
			l.must(readFirst(l.client.View()))
			l.must(readFirst(l.hub.View().Named("EVENTS").ProtectingLeafLink()))

			config := l.stream.CachedInfo().Config
			config.MaxMsgSize = largePayload * 2 / 3
			_, err := l.hub.js.UpdateStream(t.Context(), config)
			l.must(err)
			l.must(readFirst(l.client.View().ProtectingLeafLink()))
		})
	}
}

func TestLongListOfSubjectsStaysOnTheHub(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := newLeafLab(t, testenv.NATSBinary(t, ""), jetstream.StreamConfig{})
	count := func(client *Client) int {
		view := client.View().Named("EVENTS")
		info, err := view.Info(t.Context())
		l.must(err)
		return len(view.CountBySubject(t.Context(), info))
	}
	l.publish("large", largePayload)
	if got := count(l.client); got != 1 {
		t.Errorf("%d subjects are listed, want 1", got)
	}
	for i := range 1000 {
		l.publish(fmt.Sprintf("%01200d", i), 0)
	}
	if behindLeaf, onHub := count(l.client), count(l.hub); behindLeaf != 0 || onHub != 1001 {
		t.Errorf("%d subjects are listed behind the leaf node, and %d on the hub", behindLeaf, onHub)
	}
}

// A request whose answer cuts the link fails.
func TestLargeMessagesOfAClusterAreReadBehindALeafNode(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	runWithEachNATS(t, func(t *testing.T, binary string) {
		urls := startClusterWithLeaves(t, binary)
		l := &leafLab{T: t}
		l.hub, _ = connectWithLog(t, Config{Servers: urls[:1]})
		l.client, l.log = connectWithLog(t, Config{Servers: urls[len(urls)-1:], Domain: "hub", Stream: StreamConfig{Name: "EVENTS"}})
		var err error
		l.stream, err = l.hub.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}, Replicas: 3})
		l.must(err)
		l.requireReadable()
	})
}

// A gateway carries answers of any size, so a link-protecting reader leaves nothing unread there.
func TestLinkProtectingReaderReadsThroughAGateway(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	routes := []int{testenv.FreePort(t), testenv.FreePort(t), testenv.FreePort(t)}
	gateway := &url.URL{Scheme: "nats"}
	var hub *testenv.NATSServer
	for node := range routes {
		hub = testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) {
			joinCluster(o, routes, node)
			o.Gateway = server.GatewayOpts{Name: "nodes", Host: "127.0.0.1", Port: testenv.FreePort(t)}
			gateway.Host = fmt.Sprint("127.0.0.1:", o.Gateway.Port)
		}})
	}
	remote := testenv.NATS(t, testenv.NATSOptions{NoJetStream: true, Edit: func(o *server.Options) {
		o.Cluster = server.ClusterOpts{Name: "remote", Host: "127.0.0.1", Port: testenv.FreePort(t)}
		o.Gateway = server.GatewayOpts{Name: "remote", Host: "127.0.0.1", Port: testenv.FreePort(t),
			Gateways: []*server.RemoteGatewayOpts{{Name: "nodes", URLs: []*url.URL{gateway}}}}
	}})
	l := &leafLab{T: t}
	l.hub, _ = connectWithLog(t, Config{Servers: []string{hub.URL()}})
	l.client, _ = connectWithLog(t, Config{Servers: []string{remote.URL()}, Stream: StreamConfig{Name: "EVENTS"}})
	awaitPlacement(t, l.hub, 3)
	_, err := l.hub.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}, Retention: jetstream.WorkQueuePolicy})
	l.must(err)
	l.publish("large", largePayload)
	testenv.Eventually(t, "the gateway", func() bool { return l.client.TryInfo(t.Context(), "EVENTS") == nil })
	if m, err := l.client.View().ProtectingLeafLink().Next(t.Context(), 1, streamview.AnySubject); m == nil || err != nil {
		t.Errorf("the message isn't read: %v", err)
	}
}
