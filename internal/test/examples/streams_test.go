package examples

import (
	"fmt"
	"maps"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/testenv"
)

// layout is a section of docs/streams.md: the variables of its relays, and its commands.
type layout struct {
	relays   []map[string]string
	commands []string
}

func layouts(t *testing.T) map[string]layout {
	t.Helper()
	page, err := os.ReadFile("../../../docs/streams.md")
	if err != nil {
		t.Fatal(err)
	}
	sections := map[string]layout{}
	for _, section := range strings.Split(string(page), "\n## ")[1:] {
		title, text, _ := strings.Cut(section, "\n")
		var l layout
		for _, block := range regexp.MustCompile("(?ms)^```(env|sh)\n(.*?)^```$").FindAllStringSubmatch(text, -1) {
			if block[1] == "sh" {
				l.commands = append(l.commands, block[2])
				continue
			}
			relay := map[string]string{}
			for line := range strings.Lines(block[2]) {
				name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
				relay[name] = value
			}
			l.relays = append(l.relays, relay)
		}
		sections[title] = l
	}
	return sections
}

// The layouts of docs/streams.md work as the page has them.
func TestStreamLayouts(t *testing.T) {
	testenv.Full(t)
	pages := layouts(t)
	t.Run("several services", func(t *testing.T) {
		t.Parallel()
		l := pages["Several services"]
		orders, billing := setupNoStream(t), setupNoStream(t)
		orders.publishTo(orders.nats, l.relays[0])
		billing.publishTo(orders.nats, l.relays[1])
		for _, s := range []*shop{orders, billing} { // with ids that both have
			s.exec(`alter table events disable trigger user`)
			s.exec(`insert into events (id, status, created_at, aggregate_type, event_type, payload) select 'e' || n, 'pending', now(), 'x', 'y', to_jsonb(n) from generate_series(1, 50) as n`)
		}
		requireEvents(t, orders.js, "ORDERS", 50)
		requireEvents(t, orders.js, "BILLING", 50)
		testenv.Shell(t, orders.nats.URL(), l.commands[0])
		requireEvents(t, orders.js, "ALL", 100)
	})
	t.Run("a stream that exists", func(t *testing.T) {
		t.Parallel()
		l, s := pages["A stream that exists already"], setupNoStream(t)
		_, err := s.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "SHARED", Subjects: []string{"shared.>"}})
		s.must(err)
		s.publishTo(s.nats, l.relays[0])
		s.insert(20)
		requireEvents(t, s.js, "ORDERS", 20)
		testenv.Shell(t, s.nats.URL(), l.commands[0])
		_, err = s.js.Publish(t.Context(), "shared.other", nil)
		s.must(err)
		requireEvents(t, s.js, "SHARED", 21)
		shared, err := s.js.Stream(t.Context(), "SHARED")
		s.must(err)
		last, err := shared.GetLastMsgForSubject(t.Context(), "shared.orders.order.placed")
		if err != nil || string(last.Data) != "20" {
			t.Errorf("the last event is %+v, %v", last, err)
		}
	})
	t.Run("another region", func(t *testing.T) {
		t.Parallel()
		l, s := pages["Another region"], setupNoStream(t)
		port := testenv.FreePort(t)
		s.nats.RestartWith(func(o *server.Options) {
			o.JetStreamDomain, o.LeafNode.Host, o.LeafNode.Port = "hub", "127.0.0.1", port
		})
		leaf := testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) {
			o.ServerName, o.JetStreamDomain = "leaf", "eu"
			o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats", Host: fmt.Sprintf("127.0.0.1:%d", port)}}}}
		}})
		s.publishTo(s.nats, nil)
		s.insert(20)
		requireEvents(t, s.js, "EVENTS", 20)
		testenv.Shell(t, s.nats.URL(), l.commands[0])
		testenv.Shell(t, leaf.URL(), l.commands[1])
		s.insert(20)
		requireEvents(t, s.js, "EVENTS_EU", 40)
		nc, err := nats.Connect(leaf.URL())
		s.must(err)
		t.Cleanup(nc.Close)
		js, err := jetstream.New(nc)
		s.must(err)
		requireEvents(t, js, "EVENTS", 40)
	})
}

// publishTo starts a relay of this database with these variables at a server.
func (s *shop) publishTo(at *testenv.NATSServer, variables map[string]string) {
	s.Helper()
	env := map[string]string{"OUTBOX_NATS_URL": at.URL(), "OUTBOX_SLOT": testenv.SlotName(s, s.url)}
	maps.Copy(env, variables)
	s.relay(env).WaitLog("msg=streaming")
}

func (s *shop) insert(n int) {
	s.Helper()
	s.exec(`insert into events (aggregate_type, event_type, payload) select 'order', 'placed', to_jsonb(n) from generate_series(1, $1::int) as n`, n)
}

// requireEvents waits until the stream has just so many messages.
func requireEvents(t *testing.T, js jetstream.JetStream, name string, n uint64) {
	t.Helper()
	var got uint64
	defer func() {
		if got != n {
			t.Logf("stream %s has %d messages, want %d", name, got, n)
		}
	}()
	testenv.Eventually(t, "the events in "+name, func() bool {
		stream, err := js.Stream(t.Context(), name)
		if err == nil {
			got = stream.CachedInfo().State.Msgs
		}
		return got == n
	})
}
