package examples

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// layout is a section of docs/streams.md or docs/services.md: the variables of its relays, and its commands.
type layout struct {
	relays   []map[string]string
	commands []string
}

func layouts(t *testing.T) map[string]layout {
	t.Helper()
	var pages []byte
	for _, name := range []string{"streams.md", "services.md"} {
		page, err := os.ReadFile("../../../docs/" + name)
		if err != nil {
			t.Fatal(err)
		}
		pages = append(pages, page...)
	}
	sections := map[string]layout{}
	for _, section := range strings.Split(string(pages), "\n## ")[1:] {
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

// The layouts work as the manual has them, on the oldest and the newest server, with ids that collide.
func TestStreamLayouts(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	pages := layouts(t)
	for _, version := range testenv.NATSVersions() {
		binary := testenv.NATSBinary(t, version)
		for title, test := range map[string]func(*testing.T, layout, string){
			"Several services": testSeveralServices, "A stream that exists already": testExistingStream, "Another region": testAnotherRegion,
		} {
			t.Run(title+" "+version, func(t *testing.T) {
				t.Parallel()
				test(t, pages[title], binary)
			})
		}
	}
}

// startServer returns the URL of a new server, and a connection to it.
func startServer(t *testing.T, binary, config string) (string, jetstream.JetStream) {
	t.Helper()
	url := testenv.ConfiguredNATS(t, binary, 1, config)[0].URL()
	nc, err := nats.Connect(url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	return url, js
}

// startService starts a relay with an outbox of its own, whose events have the ids 1 to 20.
func startService(t *testing.T, url string, variables map[string]string) *shop {
	t.Helper()
	s := setupNoStream(t)
	s.publishTo(url, variables)
	s.exec(`alter table events disable trigger user`)
	s.insertNumbered(1, 20)
	return s
}

func (s *shop) insertNumbered(first, last int) {
	s.Helper()
	s.exec(`insert into events (id, status, created_at, aggregate_type, event_type, payload)
		select n, 'pending', now(), 'order', 'placed', to_jsonb(n) from generate_series($1::int, $2::int) as n`, first, last)
}

func testSeveralServices(t *testing.T, l layout, binary string) {
	url, js := startServer(t, binary, "")
	for _, variables := range l.relays {
		startService(t, url, variables)
	}
	testenv.Shell(t, url, l.commands[0])
	requireEvents(t, js, "ALL", 40)
}

func testExistingStream(t *testing.T, l layout, binary string) {
	url, js := startServer(t, binary, "")
	s := startService(t, url, l.relays[0])
	shared, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "SHARED", Subjects: []string{"shared.>"}})
	s.must(err)
	_, err = js.Publish(t.Context(), "shared.other", nil, jetstream.WithMsgID("20"))
	s.must(err)
	testenv.Shell(t, url, l.commands[0])
	requireEvents(t, js, "SHARED", 21)
	if last, err := shared.GetLastMsgForSubject(t.Context(), "shared.orders.order.placed"); err != nil || string(last.Data) != "20" {
		t.Errorf("the last event is %+v, %v", last, err)
	}
}

func testAnotherRegion(t *testing.T, l layout, binary string) {
	const domain = "server_name: %[1]s\njetstream: {domain: %[1]s, store_dir: %[2]q}\n"
	port := testenv.FreePort(t)
	hubURL, hub := startServer(t, binary, fmt.Sprintf(domain+"leafnodes: {listen: '127.0.0.1:%[3]d'}", "hub", t.TempDir(), port))
	leafURL, leaf := startServer(t, binary, fmt.Sprintf(domain+"leafnodes: {remotes: [{url: 'nats://127.0.0.1:%[3]d'}]}", "eu", t.TempDir(), port))
	s := startService(t, hubURL, map[string]string{"OUTBOX_MESSAGE_ID": "Outbox-Id"})
	requireEvents(t, hub, "EVENTS", 20)
	testenv.Shell(t, hubURL, l.commands[0])
	testenv.Shell(t, leafURL, l.commands[1])
	s.exec(`delete from events where length(id) <= 2`)
	s.insertNumbered(1, 20)
	requireEvents(t, hub, "EVENTS_EU", 40)
	requireEvents(t, leaf, "EVENTS", 40)
}

// publishTo starts a relay of this database with these variables at a server.
func (s *shop) publishTo(url string, variables map[string]string) {
	s.Helper()
	env := map[string]string{"OUTBOX_NATS_URL": url}
	maps.Copy(env, variables)
	env["OUTBOX_SLOT"] = testenv.SlotName(s, s.url) // the tests share a cluster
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
