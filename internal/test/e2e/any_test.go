package e2e

import (
	"cmp"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// useAnyStream sets OUTBOX_STREAM_MODE=any, and declares the streams.
func (b *bundle) useAnyStream(streams ...jetstream.StreamConfig) {
	b.env["OUTBOX_STREAM_MODE"] = "any"
	for _, config := range streams {
		b.declareStream(config)
	}
}

// declareStream does what an application does at each start. The default is EVENTS, with all of the relay's subjects.
func (b *bundle) declareStream(config jetstream.StreamConfig) {
	b.Helper()
	config.Name = cmp.Or(config.Name, "EVENTS")
	if config.Subjects == nil {
		config.Subjects = []string{"events", "events.>"}
	}
	testenv.Eventually(b, "the test's connection", b.nc.IsConnected)
	_, err := b.js.CreateOrUpdateStream(b.Context(), config)
	b.must(err)
}

// setupAny is for a parallel test with the shipped permissions.
func setupAny(t *testing.T, streams ...jetstream.StreamConfig) *bundle {
	t.Parallel()
	b := setupServed(t)
	b.useAnyStream(streams...)
	return b
}

var (
	orderStream = jetstream.StreamConfig{Subjects: []string{"events.order.>"}}
	billStream  = jetstream.StreamConfig{Name: "BILLS", Subjects: []string{"events.bill.>"}, Storage: jetstream.MemoryStorage, Duplicates: time.Second}
)

// insertOf inserts an event of an aggregate that is named after its type.
func (b *bundle) insertOf(aggregate string) []string {
	return []string{b.text(`insert into events (aggregate_type, aggregate_id, event_type, payload)
		values ($1::text, $1::text, 'created', '{}') returning id`, aggregate)}
}

// crashAfter kills the relay once the stream has n more events, which it hasn't recorded.
func (b *bundle) crashAfter(r *testenv.Relay, n int) []string {
	return b.crashDuring(r, func() []string { return b.insert(n) })
}

func TestAnyStreamAfterACrash(t *testing.T) {
	testenv.NotShort(t)
	testenv.DetectRaces(t)
	t.Parallel()
	for _, variable := range []string{"AFTER_PUBLISH=mark", "AFTER_PUBLISH=delete", "AFTER_PUBLISH=keep", "FOLLOW=rows"} {
		t.Run(variable, func(t *testing.T) {
			if variable != "AFTER_PUBLISH=mark" {
				testenv.Full(t)
			}
			b := setupAny(t, jetstream.StreamConfig{})
			want := b.insert(3)
			requireEnd(t, testenv.StartRelay(t, b.with(variable), "migrate", "--grant-relay", testenv.RelayName), 0)
			r := b.streaming(variable, "STREAM_REPLICAS=nonsense")
			want = append(want, b.crashAfter(r, 3)...)
			want = append(want, b.emitOne("'{}'"))
			r = b.streaming(variable, "MESSAGE_ID=Nats-Msg-Id")
			b.requireStream(want)
			requireWords(t, r.Logs(), "events in this range may repeat", "variables=OUTBOX_MESSAGE_ID")
			requireNoWaitForCopies(t, r)
		})
	}
}

// The ids of a backfill survive a crash, and differ from those of the next backfill.
func TestAnyStreamBackfillsHaveTheirOwnIDs(t *testing.T) {
	b := setupAny(t)
	ids := b.insert(3)
	r := b.start()
	r.WaitLog("no stream has the subject")
	release := b.holdRecording()
	b.declareStream(jetstream.StreamConfig{})
	b.requireStream(ids)
	b.killUnrecorded(r, release)
	requireLeaves(t, b.streaming())
	b.requireStream(ids)

	b.exec(`update events set status = 'pending', published_at = null where id = any ($1)`, ids)
	b.dropSlot()
	b.streaming()
	b.requireStream(slices.Concat(ids, ids))
}

func TestAnyStreamEndsWithTheLastEvent(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy})
	ids := b.crashAfter(b.streaming(), 3)
	b.consume(1)
	testenv.Eventually(t, "the ack", func() bool { return len(b.messages()) == 2 })
	b.nats.Stop()
	b.nats.Restart()
	b.streaming()
	b.requireStatus("published", ids)
	b.requireStream(slices.Concat(ids[1:], ids))
}

func TestAnyStreamInTheCommands(t *testing.T) {
	testenv.Full(t)
	b := setupAny(t, orderStream, billStream, jetstream.StreamConfig{Name: "AUDIT", Subjects: []string{"events.audit.>"}})
	b.env = b.with("AFTER_PUBLISH=delete", "NATS_USER=", "NATS_PASSWORD=")
	for _, stream := range []string{"EVENTS", "BILLS", "AUDIT"} {
		_, err := b.js.CreateConsumer(t.Context(), stream, jetstream.ConsumerConfig{Durable: "worker"})
		b.must(err)
	}
	order := b.insertOf("order")
	bill := b.insertOf("bill")
	_, err := b.js.PublishMsg(t.Context(), &nats.Msg{Subject: "events.bill.namesake",
		Header: nats.Header{"Outbox-Id": order, "Outbox-Origin-Id": {"0badcafe"}, "Outbox-Position": {"1/0/1/1"}}})
	b.must(err)
	b.streaming()
	b.requireNoRows(slices.Concat(order, bill))
	for output, words := range map[string][]string{
		b.runToEnd(0, "status"):         {"BILLS: last sequence 2", "EVENTS: last sequence 1", "worker of stream BILLS", "Nothing is wrong"},
		b.runToEnd(0, "doctor"):         {"BILLS: 1s: events can repeat", "BILLS: it acknowledges messages", "EVENTS: 1 replica"},
		b.runToEnd(0, "show", order[0]): {"sequence 1 of stream EVENTS"},
		b.get("/api/latest"):            {order[0], bill[0]},
	} {
		requireWords(t, output, words...)
		if strings.Contains(output, "AUDIT") || strings.Contains(output, "namesake") {
			t.Errorf("this shows what isn't ours: %s", output)
		}
	}
	testenv.Eventually(t, "the consumers' metrics", func() bool {
		return strings.Contains(b.get("/metrics"), `outbox_relay_consumer_pending_messages{consumer="worker",stream="BILLS"} 2`)
	})
	requireWords(t, b.runToEnd(1, "verify"), "OUTBOX_STREAM_MODE=any")
	requireWords(t, b.runToEnd(1, "adopt", "--stream-lost"), "OUTBOX_STREAM_MODE=any")
	requireEnd(t, b.start("CONFIRM_DELAY=1m"), 2, "OUTBOX_CONFIRM_DELAY", "OUTBOX_STREAM_MODE=any")
}

func TestAnyStreamPassesAnEventParkedByHand(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{Retention: jetstream.InterestPolicy})
	_, err := b.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "orders", FilterSubject: "events.order.>"})
	b.must(err)
	b.streaming("MAX_INFLIGHT=4")
	bill := b.insertOf("bill")
	orders := b.insert(10)
	b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusServiceUnavailable, bill[0])
	b.requireStream(orders[:3])
	requireWords(t, b.status(b.with("HTTP_ADDR=")), "events.bill.created", "interest retention")
	b.runToEnd(0, "park", bill[0])
	b.requireStatus("published", orders)
	b.requireFailed(bill[0], "parked by hand")

	b.consume(0)
	b.runToEnd(0, "retry", bill[0])
	b.requireStatus("published", bill)
	b.requireStream(append(orders, bill...))
}

// Only the rows show that other subjects have a stream.
func TestAnyStreamParksSubjectsWithoutOne(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	g := setupTextbook(t, `; alter table box add topic text`, "SUBJECT={topic>}", "STREAM_MODE=any")
	g.declareStream(orderStream)
	g.migrate()
	r := g.streaming()
	g.exec(`insert into box (topic) select 'unknown.' || generate_series(1, 50) union all select 'events.order.paid'`)
	g.requireIDs("51")
	if n := strings.Count(r.Logs(), "although other subjects of the outbox have one\" position"); n != 50 {
		t.Errorf("%d events are parked, want 50", n)
	}
}

func TestAnyStreamRetriesWhatItsStreamRefused(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{MaxMsgSize: 2000, MaxMsgs: 2, Discard: jetstream.DiscardNew})
	r := b.streaming("RETRY_ATTEMPTS=1", "RETRY_BACKOFF=1s")
	large := b.insertRow("'{}'", "to_jsonb(repeat('x', 3000))")
	huge := b.insertTooLarge()
	small := b.insert(3)
	b.requireFailed(large, "10054")
	b.requireFailed(huge, "max_payload")
	r.WaitLog("maximum messages exceeded")
	b.declareStream(jetstream.StreamConfig{})
	b.requireStatus("published", small)
	requireLeaves(t, r) // a session that has found the row too large leaves it alone for ten minutes
	b.streaming("RETRY_ATTEMPTS=1", "RETRY_BACKOFF=1s")
	b.requireStream(append(small, large))
}

func TestAnyStreamInMemoryComesBack(t *testing.T) {
	testenv.CI(t)
	inMemory := jetstream.StreamConfig{Storage: jetstream.MemoryStorage}
	b := setupAny(t, inMemory)
	r := b.streaming()
	lost := b.insert(1)
	b.requireStatus("published", lost)
	b.nats.Stop()
	b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusServiceUnavailable, "interrupted")
	ids := b.insert(3)
	b.nats.Restart()
	r.WaitLog("no stream has the subject")
	b.declareStream(inMemory)
	b.runToEnd(0, "replay", "--id", lost[0], "--run", "again", "--yes")
	b.requireStream(append(ids, lost[0]+":again"))
}

func TestAnyStreamWithSeveralTables(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupTenants(t, 2)
	b.useAnyStream(jetstream.StreamConfig{})
	r := b.streaming()
	want := b.publish(2)
	r.Kill()
	want = append(want, b.insert(2)...)
	b.streaming()
	b.requireStream(want)
}

func TestStreamModeChangesInARollingUpdate(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t)
	r := b.streaming("STREAM_MODE=own")
	want := b.insert(200)
	for _, mode := range []string{"any", "own"} {
		b.serveMetrics()
		standby := b.start("STREAM_MODE=" + mode)
		b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusOK, "")
		want = append(want, b.insert(200)...)
		requireLeaves(t, r)
		r = standby
		r.WaitLog("changing the stream mode")
		want = append(want, b.insert(200)...)
		b.requireStatus("published", want)
		b.requireStream(want)
	}
	b.env = b.with("STREAM_MODE=own")
	b.runToEnd(0, "verify")
}

func TestStreamModeAfterACrash(t *testing.T) {
	testenv.Full(t)
	b := setupAny(t)
	ids := b.crashAfter(b.streaming("STREAM_MODE=own"), 3)
	b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
	b.declareStream(jetstream.StreamConfig{Storage: jetstream.MemoryStorage})
	requireEnd(t, b.start("STREAM_MODE=own"), 1, "in memory", "OUTBOX_STREAM_MODE=any")
	r := b.streaming()
	b.requireStream(ids)

	r.Kill()
	requireEnd(t, b.start("STREAM_MODE=own"), 1, "didn't stop cleanly", "OUTBOX_STREAM_MODE=any")

	r = b.streaming()
	b.runToEnd(0, "wait")
	requireLeaves(t, r)
	b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
	b.env = b.with("STREAM_MODE=own")
	b.streaming()
	b.requireStream(b.insert(2))
	b.runToEnd(0, "verify")
}

func TestAnyStreamAdoptsOnlyTheCheckpoint(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{})
	want := append(b.pastRun(3), b.insert(2)...)
	config := b.stream().CachedInfo().Config
	moved := b.dumped()
	requireEnd(t, moved.start(), 1, "outbox-relay adopt")
	moved.adopt(0, moved.with())
	moved.streaming()
	moved.requireStream(want)
	if now := b.stream().CachedInfo().Config; !reflect.DeepEqual(now, config) {
		t.Errorf("the stream has changed: %+v", now)
	}
}

func TestDevWithAnyStream(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := setupSharedLaptop(t, "built-in")
	l.useAnyStream(jetstream.StreamConfig{Storage: jetstream.MemoryStorage})
	config := l.stream().CachedInfo().Config
	l.startDev()
	l.publishOne()
	l.reset("tables were emptied", func() { l.exec(truncateAll) })
	l.reset("was dropped", func() { l.exec(`drop schema public cascade; create schema public`) })
	l.requireEach(1)
	l.stopDev(syscall.SIGINT)
	if now := l.stream().CachedInfo().Config; !reflect.DeepEqual(now, config) {
		t.Errorf("the stream has changed: %+v", now)
	}
}

func TestAnyStreamReplayChecksOnlyItsStreams(t *testing.T) {
	testenv.Full(t)
	small := billStream
	small.MaxMsgs = 1
	b := setupAny(t, orderStream, small)
	b.streaming()
	order := b.insertOf("order")[0]
	bill := b.insertOf("bill")[0]
	b.requireStatus("published", []string{order, bill})
	b.runToEnd(0, "replay", "--id", order, "--yes")
	requireWords(t, b.runToEnd(1, "replay", "--id", bill, "--yes"), "out of stream BILLS")
	small.Discard = jetstream.DiscardNew
	b.declareStream(small)
	requireWords(t, b.runToEnd(1, "replay", "--id", bill, "--yes"), "all new events would wait", "BILLS is full")
	requireWords(t, b.runToEnd(0, "status"), "BILLS is full")
	b.insertOf("bill")
	b.awaitStatusCommand("stream BILLS refuses the message") // the relay's report replaces the prediction
	b.must(b.js.DeleteStream(t.Context(), "BILLS"))
	requireWords(t, b.runToEnd(1, "replay", "--id", bill, "--yes"), "events.bill.created: no stream has the subject")
}

// Before the first start, one new row among random ids has no stream.
func TestAnyStreamIsFoundByTheRows(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id uuid primary key default gen_random_uuid(), topic text, payload text default '{}', sent timestamptz)`,
		"COLUMN_PUBLISHED_AT=sent", "SUBJECT={topic>}")
	g.useAnyStream(orderStream, billStream)
	requireEnd(t, testenv.StartRelay(t, g.with(g.asOwner()), "init", "--yes"), 0, "OUTBOX_STREAM_MODE=any")
	g.migrate()
	g.exec(`insert into box (topic, sent) select 'events.order.paid', now() from generate_series(1, 5000);
		insert into box (id, topic) values ('80000000-0000-4000-8000-000000000000', 'mails.sent')`)
	output := g.runToEnd(1, "doctor")
	requireWords(t, output, `subject "mails.sent"`, "EVENTS: ")
	if strings.Contains(output, "BILLS") {
		t.Errorf("doctor shows a stream that isn't ours: %s", output)
	}
}

// With replicas, nats-server 2.10 keeps the id of a message that it has refused, and then answers "duplicate".
func TestAnyStreamTakesNoDuplicateWithoutASequence(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	b := setupAny(t)
	node := testenv.NATSProcesses(t, testenv.NATSBinary(t, "v2.10.27"), 3)[0]
	b.dialProcess(node)
	testenv.Eventually(t, "the stream", func() bool {
		_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}, Replicas: 3,
			Retention: jetstream.WorkQueuePolicy, MaxMsgs: 1, Discard: jetstream.DiscardNew, Duplicates: 5 * time.Second})
		return err == nil
	})
	r := b.streaming("NATS_URL=" + node.URL())
	ids := b.insert(2)
	r.WaitLog("has the message's id and not the message")
	b.requireStatus("pending", ids[1:])
	b.consume(1)
	b.requireStatus("published", ids)
	b.requireStream(ids[1:])
}
