package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// topology is a way from the relay to the streams. The test itself connects without a name to the server that has them.
type topology struct {
	// config is that server's. LINK stands for the port of leaf nodes.
	config string
	// leaf is the configuration of a leaf node, to which the relay connects instead.
	leaf             string
	leafHasJetStream bool
	user             string
	domain           string
	// isMapped says that "shop" replaces the first token of the subject on the way, and transforms that the stream does so.
	isMapped   bool
	transforms bool
	// isUnreadable says that the relay can't read the streams' settings.
	isUnreadable bool
}

const (
	hubConfig    = "jetstream { domain: hub }\nleafnodes { listen: 127.0.0.1:LINK }"
	leafConfig   = `leafnodes { reconnect: "200ms", remotes: [{url: "nats://127.0.0.1:LINK"}] }`
	importConfig = `no_auth_user: admin
		accounts {
			STREAMS { jetstream: enabled, users: [{user: admin, password: x}], exports: [{service: "events.>"}] }
			SHOP { jetstream: %s, users: [{user: shop, password: x}], imports: [{service: {account: STREAMS, subject: "events.>"}}] }
		}`
)

var topologies = map[string]topology{
	"plain": {},
	"publish-only": {user: "shop", isUnreadable: true, config: `no_auth_user: admin
		authorization { users: [{user: admin, password: x}, {user: shop, password: x, permissions: {publish: "events.>", subscribe: "_INBOX.>"}}] }`},
	"mapped":                     {config: `mappings { "events.>": "shop.>" }`, isMapped: true},
	"transformed":                {transforms: true},
	"imported":                   {config: fmt.Sprintf(importConfig, "enabled"), user: "shop", isUnreadable: true},
	"imported without JetStream": {config: fmt.Sprintf(importConfig, "disabled"), user: "shop", isUnreadable: true},
	"leaf with a domain":         {config: hubConfig, leaf: leafConfig, domain: "hub"},
	"leaf without a domain":      {config: hubConfig, leaf: leafConfig, isUnreadable: true},
	"leaf with JetStream":        {config: hubConfig, leaf: leafConfig, leafHasJetStream: true, isUnreadable: true},
}

// newConfigurator returns a function that configures servers. They all get the same free port in place of LINK.
func newConfigurator(t *testing.T) func(name, config string) func(*server.Options) {
	link := fmt.Sprint(testenv.FreePort(t))
	return func(name, config string) func(*server.Options) {
		return func(o *server.Options) {
			if err := o.ProcessConfigString("server_name: " + name + "\n" + strings.ReplaceAll(config, "LINK", link)); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// setupTopology prepares a relay whose subjects end in the aggregate id. It also returns a poller's client, in the relay's place.
func setupTopology(t *testing.T, way topology) (*bundle, jetstream.JetStream) {
	testenv.OneVersion(t)
	t.Parallel()
	configure := newConfigurator(t)
	b := setupOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: configure("hub", way.config)})
	b.forgetFailures()
	b.serveMetrics()
	url := b.nats.URL()
	if way.leaf != "" {
		url = testenv.NATS(t, testenv.NATSOptions{NoJetStream: !way.leafHasJetStream, Edit: configure("leaf", way.leaf)}).URL()
		testenv.Eventually(t, "the leaf node", func() bool { return b.nats.Server().NumLeafNodes() == 1 })
	}
	if way.user != "" {
		url = strings.Replace(url, "//", "//"+way.user+":x@", 1)
	}
	b.env = b.with("STREAM_MODE=any", "SUBJECT=events.{aggregate_type}.{aggregate_id}", "NATS_URL="+url, "NATS_DOMAIN="+way.domain,
		"NATS_USER=", "NATS_PASSWORD=", "NATS_INBOX_PREFIX=_INBOX")
	conn, err := nats.Connect(url)
	b.must(err)
	t.Cleanup(conn.Close)
	poller, err := jetstream.New(conn)
	b.must(err)
	return b, poller
}

// streamFor returns the settings of a stream for one aggregate type, which is also its name.
func (way topology) streamFor(name string, retention jetstream.RetentionPolicy) jetstream.StreamConfig {
	config := jetstream.StreamConfig{Name: name, Subjects: []string{"events." + name + ".>"}, Retention: retention, Discard: jetstream.DiscardNew}
	if way.isMapped {
		config.Subjects = []string{"shop." + name + ".>"}
	}
	if way.transforms {
		config.SubjectTransform = &jetstream.SubjectTransformConfig{Source: "events.>", Destination: "shop.>"}
	}
	return config
}

func (b *bundle) declareWorker(stream, filter string) {
	_, err := b.js.CreateOrUpdateConsumer(b.Context(), stream, jetstream.ConsumerConfig{Durable: "worker", FilterSubject: filter})
	b.must(err)
}

// insertAggregates inserts two events for each of so many aggregates, and returns their ids.
func (b *bundle) insertAggregates(aggregateType string, aggregates int) []string {
	return strings.Fields(b.text(`with inserted as (insert into events (aggregate_type, aggregate_id, event_type, payload)
		select $1::text, 'no.' || n % $2, 'created', to_jsonb(n) from generate_series(1, 2 * $2::int) n returning id)
		select string_agg(id, ' ') from inserted`, aggregateType, aggregates))
}

// requireWorkerGets requires that the consumer has just these events waiting, each once, and those of an aggregate in order.
func (b *bundle) requireWorkerGets(stream string, ids []string) {
	b.Helper()
	worker, err := b.js.Consumer(b.Context(), stream, "worker")
	b.must(err)
	batch, err := worker.FetchNoWait(2*len(ids) + 10)
	b.must(err)
	var got []string
	last := map[string]int{}
	for m := range batch.Messages() {
		id := m.Headers().Get("Outbox-Id")
		if id == "" { // the poller's
			continue
		}
		if slices.Index(ids, id) < last[m.Subject()] {
			b.Errorf("%s: %s is out of order", stream, id)
		}
		last[m.Subject()] = slices.Index(ids, id)
		got = append(got, id)
	}
	slices.Sort(got)
	if !slices.Equal(got, slices.Sorted(slices.Values(ids))) {
		b.Errorf("the consumer of %s gets %v, want %v", stream, got, ids)
	}
}

// awaitStatus waits until status says so.
func (b *bundle) awaitStatus(words string) {
	b.Helper()
	testenv.Eventually(b, "status to say "+words, func() bool { return strings.Contains(b.get("/api/status"), words) })
}

// Each relay serves nine streams at once: of each retention, one that is late, one that is full, and one that is ready.
func TestAnyStreamTopologies(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, way := range topologies {
		for _, setting := range []string{"wait", "publish"} {
			t.Run(name+"/"+setting, func(t *testing.T) { tryTopology(t, way, setting) })
		}
	}
}

func tryTopology(t *testing.T, way topology, setting string) {
	b, poller := setupTopology(t, way)
	publishPlainly := func(stream string) {
		_, err := poller.Publish(t.Context(), "events."+stream+".poller", nil, jetstream.WithRetryAttempts(50), jetstream.WithRetryWait(50*time.Millisecond))
		b.must(err)
	}
	r := b.streaming("ON_NO_CONSUMER=" + setting)
	awaitsConsumer := setting == "wait" && !way.isUnreadable
	var streams []jetstream.StreamConfig
	for _, condition := range []string{"late", "full", "ready"} {
		for _, retention := range []jetstream.RetentionPolicy{jetstream.InterestPolicy, jetstream.LimitsPolicy, jetstream.WorkQueuePolicy} {
			config := way.streamFor(condition+retention.String(), retention)
			streams = append(streams, config)
			switch {
			case condition == "full":
				config.MaxMsgs = 1
			case condition == "late" && (awaitsConsumer || retention != jetstream.InterestPolicy):
				continue
			case condition == "late": // it gets its subject after its consumer, as a poller would need it
				config.Subjects = []string{"events.none"}
			}
			b.declareStream(config)
			b.declareWorker(config.Name, "")
			if condition != "late" {
				publishPlainly(config.Name)
			}
		}
	}
	ids := map[string][]string{}
	for _, config := range streams {
		ids[config.Name] = b.insertAggregates(config.Name, 5)
	}
	r.WaitLog("an event waits for its stream")
	testenv.Eventually(t, "the newest events to overtake the others", func() bool {
		stream, err := b.js.Stream(t.Context(), "readyWorkQueue")
		return err == nil && stream.CachedInfo().State.Msgs == 11
	})

	for _, config := range streams {
		b.declareStream(config)
	}
	if awaitsConsumer {
		b.awaitStatus("waits: stream lateInterest has interest retention")
	}
	for _, config := range streams {
		b.declareWorker(config.Name, "")
		publishPlainly(config.Name)
	}
	for _, config := range streams {
		b.requireStatus("published", ids[config.Name])
		b.requireWorkerGets(config.Name, ids[config.Name])
	}
	requireLeaves(t, r)
	wantWarnings := 0
	if setting == "wait" && way.isUnreadable {
		wantWarnings = len(streams)
	}
	if got := strings.Count(r.Logs(), "interest is unchecked"); got != wantWarnings {
		t.Errorf("%d warnings of unchecked interest, want %d", got, wantWarnings)
	}
}
