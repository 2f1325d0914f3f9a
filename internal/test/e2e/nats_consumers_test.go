package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// crashing has one NATS server with the stream EVENTS and its consumer "billing". After a power cut, the oldest supported version
// leaves a consumer beyond the stream's end. Newer ones do so only with replicas, which the chaos suite covers.
type crashing struct {
	*bundle
	node *testenv.NATSProcess
	// synced is the size of the stream's file after a power cut.
	synced int64
}

func setupCrashing(t *testing.T, version string, variables ...string) *crashing {
	c := &crashing{bundle: setupFresh(t), node: testenv.NATSProcesses(t, testenv.NATSBinary(t, version), 1)[0]}
	c.serveMetrics()
	c.env = c.with(variables...)
	c.dialProcess(c.node)
	c.makeStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
	c.createConsumer(jetstream.ConsumerConfig{Durable: "billing"})
	return c
}

func (b *bundle) createConsumer(config jetstream.ConsumerConfig) jetstream.Consumer {
	b.Helper()
	consumer, err := b.js.CreateConsumer(b.Context(), "EVENTS", config)
	b.must(err)
	return consumer
}

func (c *crashing) recreateBilling(start uint64) {
	c.Helper()
	c.must(c.js.DeleteConsumer(c.Context(), "EVENTS", "billing"))
	c.createConsumer(jetstream.ConsumerConfig{Durable: "billing", DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: start})
}

// drain acknowledges all that waits for a consumer, and returns the ids of the events.
func (c *crashing) drain(name string) (ids []string) {
	c.Helper()
	consumer, err := c.js.Consumer(c.Context(), "EVENTS", name)
	c.must(err)
	batch, err := consumer.FetchNoWait(100)
	c.must(err)
	for m := range batch.Messages() {
		c.must(m.DoubleAck(c.Context()))
		ids = append(ids, m.Headers().Get("ce-id"))
	}
	return ids
}

func (c *crashing) publishEvents(n int) []string {
	c.Helper()
	ids := c.insert(n)
	c.requireStatus("published", ids)
	return ids
}

func (c *crashing) sync() { c.synced = c.sizeOf(firstBlock(c.node.Store())) }

// cutPower lets billing catch up, and restarts the server without the messages since the last sync.
func (c *crashing) cutPower() {
	c.Helper()
	c.drain("billing")
	c.node.Terminate()
	block := firstBlock(c.node.Store())
	c.must(os.Truncate(block, c.synced))
	c.must(os.Remove(filepath.Join(filepath.Dir(block), "index.db")))
	c.node.Start()
	c.dialProcess(c.node)
}

// putConsumerAhead leaves billing at sequence 10 of a stream that ends at 5, and returns a relay that streams again.
func (c *crashing) putConsumerAhead() *testenv.Relay {
	c.Helper()
	r := c.streaming()
	c.publishEvents(5)
	c.sync()
	c.publishEvents(5)
	requireLeaves(c, r)
	c.cutPower()
	if c.env["OUTBOX_STREAM_MODE"] == "own" {
		c.awaitFreeSlot()
		requireWords(c, c.runToEnd(0, "adopt", "--stream-lost", "--dry-run"), "consumer billing", "from sequence 6")
		c.requireNoProblem("consumer_ahead")
		c.runToEnd(0, "adopt", "--stream-lost", "--yes")
	}
	return c.streaming()
}

func runInBothModes(t *testing.T, run func(t *testing.T, mode string)) {
	testenv.OneVersion(t)
	t.Parallel()
	for _, mode := range []string{"own", "any"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			run(t, mode)
		})
	}
}

func TestConsumerAheadIsReportedUntilItIsRecreated(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "own")
	runInBothModes(t, func(t *testing.T, mode string) {
		c := setupCrashing(t, testenv.OldestNATS, "STREAM_MODE="+mode)
		c.createConsumer(jetstream.ConsumerConfig{Durable: "future", DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: 1000})
		r := c.putConsumerAhead()
		later := c.publishEvents(7)
		if got := c.drain("billing"); !slices.Equal(got, later[5:]) {
			t.Fatalf("billing gets %q, and should skip five of %q", got, later)
		}
		r.Kill()
		c.streaming()
		if mode == "own" {
			c.runToEnd(0, "verify", "--repair", "--yes")
		}
		_, err := c.js.UpdateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "billing", Description: "the same consumer"})
		c.must(err)
		c.requireProblem("consumer_ahead", "consumer billing of stream EVENTS skips messages 6 to 10", "from sequence 6")
		if mode == "any" {
			c.requireProblem("consumer_ahead", "replay --from TIME", "well before 20")
		}
		requireWords(t, c.runToEnd(0, "show", later[4]), "billing: skipped")
		requireWords(t, c.runToEnd(0, "show", later[5]), "billing: acknowledged")

		c.recreateBilling(6)
		if got := c.drain("billing"); len(got) < len(later) || !slices.Equal(got[:len(later)], later) {
			t.Errorf("the new consumer gets %q, want %q first", got, later)
		}
		c.requireNoProblem("consumer_ahead")
		guest{bundle: c.bundle}.awaitRows(1, `outbox_relay_checkpoints where facts -> 'consumers_ahead' = '[]'`)
	})
}

func TestAcceptedConsumerStaysAccepted(t *testing.T) {
	testenv.Full(t)
	runInBothModes(t, func(t *testing.T, mode string) {
		c := setupCrashing(t, testenv.OldestNATS, "STREAM_MODE="+mode)
		r := c.putConsumerAhead()
		c.publishEvents(1)
		requireWords(t, c.runToEnd(0, "verify", "--accept-gaps", "--yes"), "To accept: consumer billing")
		requireLeaves(t, r)
		c.streaming()
		c.publishEvents(1)
		c.requireNoProblem("consumer_ahead")
	})
}

// The stream loses only another publisher's messages, so a running relay has no reason to stop.
func TestConsumerAheadIsFoundAtAReconnect(t *testing.T) {
	testenv.Full(t)
	runInBothModes(t, func(t *testing.T, mode string) {
		c := setupCrashing(t, testenv.OldestNATS, "STREAM_MODE="+mode)
		c.createConsumer(jetstream.ConsumerConfig{Durable: "neighbour", FilterSubject: "events.other"})
		c.streaming("CONFIRM_DELAY=" + map[string]string{"own": "1h", "any": "0"}[mode])
		c.publishEvents(5)
		c.sync()
		_, err := c.js.Publish(t.Context(), "events.other", nil)
		c.must(err)
		c.drain("neighbour")
		c.cutPower()
		c.publishEvents(2)
		testenv.Eventually(t, "the finding", func() bool { return len(c.listProblems("consumer_ahead")) > 0 })
		c.requireProblem("consumer_ahead", "billing of stream EVENTS skips messages 6 to 6")
	})
}

func TestRefillExcusesConsumerOnlyIfItIsExact(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "inserts")
	testenv.OneVersion(t)
	t.Parallel()
	for _, name := range []string{"inserts", "rows", "rows with a cancelled event"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			follow, _, isCancelled := strings.Cut(name, " ")
			c := setupCrashing(t, testenv.OldestNATS, "CONFIRM_DELAY=1h", "FOLLOW="+follow)
			r := c.streaming()
			c.publishEvents(5)
			c.sync()
			c.publishEvents(5)
			release := c.holdRecording()
			unrecorded := c.insert(2)
			c.awaitMessages(r, 12)
			c.killUnrecorded(r, release)
			c.cutPower()
			if isCancelled {
				c.exec(`update events set status = 'published', published_at = now() where id = $1`, unrecorded[0])
			}
			later := c.insert(2)
			r = c.streaming()
			c.requireStatus("published", later)
			got := c.drain("billing")
			if slices.Equal(got, later) == isCancelled {
				t.Fatalf("billing gets %q of %q", got, later)
			}
			if isCancelled {
				r.WaitLog("found a consumer beyond")
				c.requireProblem("consumer_ahead", "skips messages 6 to 12")
			} else {
				c.requireNoProblem("consumer_ahead", "stream_gap")
			}
		})
	}
}

// The stream has room for only a part of the lost events, and the relay is killed while it waits.
func TestRefillIsWatchedAcrossACrash(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for _, isExact := range []bool{true, false} {
		c := setupCrashing(t, testenv.OldestNATS, "CONFIRM_DELAY=1h")
		limitStream := func(messages int64) {
			c.declareStream(jetstream.StreamConfig{Subjects: []string{"events.>"}, MaxMsgs: messages, Discard: jetstream.DiscardNew})
		}
		r := c.streaming()
		c.publishEvents(5)
		c.sync()
		c.publishEvents(5)
		r.Kill()
		if !isExact { // no relay ever sees this message
			c.publish(nil)
		}
		c.cutPower()
		limitStream(7)
		r = c.streaming()
		c.awaitMessages(r, 7)
		r.Kill()
		later := c.insert(2)
		limitStream(-1)
		c.streaming()
		c.requireStatus("published", later)
		guest{bundle: c.bundle}.awaitRows(1, `outbox_relay_checkpoints where facts -> 'refill' = '{}'`)
		if isExact {
			c.requireNoProblem("consumer_ahead")
		} else {
			c.requireProblem("consumer_ahead", "skips messages 6 to 11")
		}
	}
}

// This test needs no old server. Instead, a proxy has the relay read the consumers of another stream, which has one message more.
func TestConsumersAreComparedBeforeTheFirstEvent(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, mode := range []string{"own", "any"} {
		b := setupFresh(t)
		b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.>"}})
		b.declareWorker("EVENTS", "")
		b.makeStream(jetstream.StreamConfig{Name: "LONGER"})
		_, err := b.js.Publish(t.Context(), "LONGER", nil)
		b.must(err)
		consumer, err := b.js.CreateConsumer(t.Context(), "LONGER", jetstream.ConsumerConfig{Durable: "wörker"})
		b.must(err)
		b.ackNext(consumer, 1)
		b.editNATSRequests().replace("CONSUMER.LIST.EVENTS", "CONSUMER.LIST.LONGER")
		ids := b.insert(1)
		b.streaming("STREAM_MODE=" + mode)
		b.requireStatus("published", ids)
		b.requireProblem("consumer_ahead", "wörker", "skips messages 1 to 1")
	}
}

// Earlier releases needed no permission for consumers.
func TestUnreadableConsumersHoldNothingUp(t *testing.T) {
	testenv.CI(t)
	runInBothModes(t, func(t *testing.T, mode string) {
		b := setupFresh(t)
		b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.>"}})
		b.declareWorker("EVENTS", "")
		link := b.editNATSRequests()
		link.replace("CONSUMER.LIST.EVENTS", "CONSUMER.LIST.EV.NTS") // no permission has that subject
		r := b.streaming("STREAM_MODE=" + mode)
		b.requireStatus("published", b.insert(2))
		if logs := r.Logs(); strings.Contains(logs, "level=ERROR") || strings.Contains(logs, "level=WARN") {
			t.Error("the relay has raised an alarm")
		}
	})
}

func TestNewSubjectNamesTheConsumersThatItCutsOff(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupFresh(t)
	r := b.streaming()
	b.declareWorker("EVENTS", "events.order.created")
	b.requireRecorded(b.insert(1))
	b.requireNoProblem("consumer_unmatched")
	requireLeaves(t, r)

	b.env = b.with("SUBJECT=shop.{aggregate_type}.{event_type}", "NATS_USER=", "NATS_PASSWORD=")
	requireWords(t, b.runToEnd(1, "doctor"), "consumer worker gets no new events")
	b.share("shop.*.*")
	b.streaming()
	b.requireProblem("consumer_unmatched", "consumer worker", "events.order.created")
	b.requireProblem("stream_shared", "remove that subject")
	requireWords(t, b.runToEnd(0, "status"), "worker: 1 pending")

	b.publish(nil) // now the consumer serves another publisher
	b.requireNoProblem("consumer_unmatched")
}
