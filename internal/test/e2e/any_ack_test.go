package e2e

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/route"
)

func TestAnyStreamWithEventsThatNobodyWants(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, prefix := range map[string]string{"plain": "events", "mapped": "shop"} {
		t.Run(name, func(t *testing.T) {
			b, _ := setupTopology(t, topologies[name])
			b.declareStream(jetstream.StreamConfig{Subjects: []string{prefix + ".>"}, Retention: jetstream.InterestPolicy})
			b.declareWorker("EVENTS", prefix+".order.>")
			r := b.streaming()
			unwanted := b.insertAggregates("view", 2)
			r.WaitLog("OUTBOX_ON_NO_CONSUMER=publish")
			requireWords(t, r.Logs(), "drops every event that has no consumer yet", "a restart repeats")
			b.awaitStatusCommand("stream EVENTS has interest retention")
			requireWords(t, b.runToEnd(1, "doctor"), "events.view.no=2E0", "events.view.no=2E1")
			b.requireStatus("pending", unwanted)
			r.Kill()

			b.streaming("ON_NO_CONSUMER=publish", "MAX_INFLIGHT=4")
			wanted := b.insertAggregates("order", 10)
			b.requireStatus("published", slices.Concat(unwanted, wanted))
			b.requireWorkerGets("EVENTS", wanted)
		})
	}
}

func TestAnyStreamThatIsMappedAndFull(t *testing.T) {
	testenv.CI(t)
	b, poller := setupTopology(t, topologies["mapped"])
	b.declareStream(jetstream.StreamConfig{Subjects: []string{"shop.>"}, MaxMsgs: 1, Discard: jetstream.DiscardNew})
	_, err := poller.Publish(t.Context(), "events.poller", nil)
	b.must(err)
	b.streaming()
	b.insert(1)
	b.awaitStatusCommand("BLOCKED stream EVENTS is full")
}

// awaitStatusCommand runs status until it says so, however the lines are broken.
func (b *bundle) awaitStatusCommand(words string) {
	b.Helper()
	testenv.Eventually(b, "status to say "+words, func() bool {
		return strings.Contains(strings.Join(strings.Fields(b.runToEnd(0, "status")), " "), words)
	})
}

func TestInitAsksAboutInterest(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `; alter table box add topic text default 'events.order.paid'; insert into box default values`, "SUBJECT={topic>}")
	g.useAnyStream(jetstream.StreamConfig{Retention: jetstream.InterestPolicy})
	requireEnd(t, testenv.StartRelay(t, g.with(g.asOwner()), "init", "--yes"), 0, "OUTBOX_ON_NO_CONSUMER=wait", "interest retention")
	g.migrate()
	g.env = g.with("ON_NO_CONSUMER=publish")
	requireWords(t, g.runToEnd(0, "doctor"), "one event per round trip", "OUTBOX_COLUMN_AGGREGATE_ID")
}

// The commands, a spare and a crash, where no lookup finds the stream.
func TestAnyStreamKnownOnlyByItsAcks(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "publish-only")
	t.Parallel()
	for _, name := range []string{"mapped", "imported", "publish-only"} {
		t.Run(name, func(t *testing.T) {
			way := topologies[name]
			b, _ := setupTopology(t, way)
			b.declareStream(way.streamFor("order", jetstream.LimitsPolicy))
			b.declareWorker("order", "")
			r := b.streaming()
			requests := b.countAPIRequests()
			ids := b.insertAggregates("order", 200)
			b.requireStatus("published", ids)
			requests = b.countAPIRequests() - requests
			if requests >= 200 {
				t.Errorf("%d requests to JetStream for 200 aggregates", requests)
			}
			b.runToEnd(0, "doctor")

			b.serveMetrics()
			b.start()
			b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusOK, "")
			ids = append(ids, b.insertAggregates("order", 50)...)
			r.Kill()
			b.requireStatus("published", ids)
			output := b.runToEnd(0, "replay", "--id", ids[0], "--run", "again", "--yes")
			if way.isUnreadable {
				requireWords(t, output, "otherwise all new events wait")
			}
			b.runToEnd(0, "wait")
			b.requireWorkerGets("order", append(ids, ids[0]+":again"))

			if !way.isUnreadable {
				b.must(b.js.DeleteStream(t.Context(), "order"))
				requireWords(t, b.runToEnd(1, "replay", "--id", ids[0], "--yes"), "no stream has the subject")
			}
		})
	}
}

func TestAnyStreamNeedsItsInbox(t *testing.T) {
	testenv.CI(t)
	b, _ := setupTopology(t, topologies["publish-only"])
	b.declareStream(jetstream.StreamConfig{})
	delete(b.env, "OUTBOX_NATS_INBOX_PREFIX")
	requireWords(t, b.runToEnd(1, "doctor"), "OUTBOX_NATS_INBOX_PREFIX")
	b.streaming()
	b.insert(1)
	b.awaitStatus("NATS denies subscribing to replies")
	b.requireStream(nil)
}

func TestAnyStreamWaitsWhileConsumersAreDenied(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{Retention: jetstream.InterestPolicy})
	b.declareWorker("EVENTS", "")
	deny := func(subjects ...string) {
		b.nats.Reload(func(o *server.Options) { o.Users[0].Permissions.Publish.Deny = subjects })
	}
	deny("$JS.API.CONSUMER.LIST.*")
	r := b.streaming()
	ids := b.insert(3)
	r.WaitLog("its consumers can't be read")
	b.requireStatus("pending", ids)
	deny()
	b.requireStream(ids)
}

func TestAnyStreamParksWhatCutsTheLink(t *testing.T) {
	testenv.Full(t)
	way := topologies["leaf with a domain"]
	way.config += "\nmax_payload: 65536"
	b, _ := setupTopology(t, way)
	b.declareStream(jetstream.StreamConfig{})
	b.declareWorker("EVENTS", "")
	b.streaming()
	ids := b.insertAggregates("order", 5)
	large := b.insertRow("'{}'", "to_jsonb(repeat('x', 100000))")
	ids = slices.Concat(ids, b.insertAggregates("order", 5), b.insert(3))
	b.requireFailed(large, "was cut each of the 3 times")
	b.requireStatus("published", ids)
	b.requireWorkerGets("EVENTS", ids)
}

func TestAnyStreamParksALongSubject(t *testing.T) {
	testenv.CI(t)
	b, _ := setupTopology(t, topology{config: "max_control_line: 400"})
	b.declareStream(jetstream.StreamConfig{})
	b.streaming()
	ids := b.insert(3)
	long := b.insertOf(strings.Repeat("x", 200))
	ids = append(ids, b.insert(3)...)
	b.requireFailed(long[0], "max_control_line")
	b.requireStream(ids)
}

func (b *bundle) countAPIRequests() uint64 {
	info, err := b.nats.Server().Jsz(nil)
	b.must(err)
	return info.API.Total
}

func TestDevWithAUserWhoMayOnlyPublish(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := setupSharedLaptop(t, "built-in")
	l.useAnyStream(jetstream.StreamConfig{})
	l.nats.Reload(func(o *server.Options) { o.Users[0].Permissions.Publish.Deny = []string{"$JS.>"} })
	l.startDev()
	l.publishOne()
	l.requireEach(1)
}

func TestAUserWhoMayOnlyPublishIsLedToAny(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := setupGuest(t, textbookTable, textbookVariables...)
	g.migrate()
	g.env = g.with("NATS_USER="+testenv.RelayName, "NATS_PASSWORD="+testenv.RelayName)
	g.nats.Reload(func(o *server.Options) { o.Users[0].Permissions.Publish.Deny = []string{"$JS.>"} })
	g.start().WaitLog(route.PublishOnly)
	requireWords(t, g.runToEnd(0, "init", "--yes"), route.PublishOnly)
}

// Without the hub's API, the relay can't see that an event cuts the link.
func TestAnyStreamHintsAtTheSizeOfAnUnansweredEvent(t *testing.T) {
	testenv.Full(t)
	way := topologies["leaf without a domain"]
	way.config += "\nmax_payload: 65536"
	b, _ := setupTopology(t, way)
	b.declareStream(jetstream.StreamConfig{})
	r := b.streaming()
	b.requireStatus("published", b.insert(1))
	b.insertRow("'{}'", "to_jsonb(repeat('x', 100000))")
	r.WaitLog("the hub's max_payload is above this event's 100")
}
