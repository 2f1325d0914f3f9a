package e2e

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// createUnownedStream creates the stream as a tool does that knows nothing of the relay's metadata.
func (b *bundle) createUnownedStream() {
	b.Helper()
	_, err := b.js.CreateStream(b.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
	b.must(err)
}

// Two services write the same ids and payloads. The one that publishes first keeps the stream.
func TestSecondOutboxOnAStreamWithoutOwner(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	first := setupSerial(t, testenv.Postgres(t))
	idle := setupSerial(t, testenv.Postgres(t))
	late := setupSerial(t, testenv.Postgres(t))
	first.createUnownedStream()
	idle.env["OUTBOX_NATS_URL"] = first.nats.URL()
	late.env["OUTBOX_NATS_URL"] = first.nats.URL()
	requireWords(t, first.output("doctor", "--json"), "a second outbox could publish there")
	first.streaming("HEADERS=minimal")
	refused := idle.streaming("HEADERS=minimal")
	first.insertAndWait("same", "same")
	requireWords(t, first.output("doctor", "--json"), "its last event is this relay's")

	requireEnd(t, late.start(), 1, "another outbox publishes to stream EVENTS", "start again after")
	if code := testenv.StartRelay(t, late.env, "doctor").Wait(time.Minute); code != 1 {
		t.Errorf("doctor exits with %d before a first run that would stop", code)
	}
	if n := late.count(`select count(*) from outbox_relay_checkpoints`); n != 0 {
		t.Error("the refused first run left a checkpoint")
	}

	idle.exec(`insert into events (payload) values ('same'), ('same')`)
	requireEnd(t, refused, 1, "another outbox publishes to stream EVENTS")
	requireEnd(t, idle.start(), 1, "another outbox publishes to stream EVENTS")
	if n := idle.count(`select count(*) from events where status = 'pending'`); n != 2 {
		t.Fatalf("%d of the second outbox's 2 rows are pending", n)
	}
	first.insertAndWait("more")
	first.requireContents("1=same", "2=same", "3=more")

	remedy := regexp.MustCompile(`set OUTBOX_STREAM=(\S+) and OUTBOX_SUBJECT='(\S+)'`).FindStringSubmatch(refused.Logs())
	if remedy == nil {
		t.Fatal("the log has no remedy")
	}
	idle.followAdopt(refused.Logs(), "NATS_USER=", "NATS_PASSWORD=", "STREAM="+remedy[1], "SUBJECT="+remedy[2])
	r := idle.streaming("STREAM="+remedy[1], "SUBJECT="+remedy[2])
	idle.awaitNonePending()
	requireLeaves(t, r)
	own, err := first.js.Stream(t.Context(), remedy[1])
	first.must(err)
	if n := own.CachedInfo().State.Msgs; n != 2 {
		t.Errorf("the second outbox's own stream has %d messages, want 2", n)
	}
}

// A backfilled message has no position, so only its origin shows that it is another outbox's.
func TestNoMessageStopsAnEstablishedRelay(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.Postgres(t))
	b.createUnownedStream()
	r := b.streaming(noDeduplication)
	b.insertAndWait("first")
	requireLeaves(t, r)
	b.publish(nats.Header{"Outbox-Id": {"2"}, "Outbox-Position": {"1/0/0/1"}, "Outbox-Origin-Id": {"0badcafe"}})
	b.exec(`insert into events (payload) values ('"foreign"')`)
	b.streaming(noDeduplication)
	b.awaitNonePending()
	b.requireContents("1=first", `2="foreign"`, `2="foreign"`)
}

func TestCloneStopsBesideItsOriginal(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.OwnPostgres(t, nil))
	b.streaming()
	b.insertAndWait("production")
	promoted := b.startCopy(b.takeSnapshot("standby.signal"))
	snapshot := b.startCopy(b.takeSnapshot(""))
	promoted.exec(`select pg_promote()`)
	promoted.dropSlot()
	b.insertAndWait("production")

	clones := map[*bundle]*testenv.Relay{}
	for _, clone := range []*bundle{promoted, snapshot} {
		clone.exec(`insert into events (payload) values ('staging')`)
		clones[clone] = clone.start()
	}
	pace := time.NewTicker(time.Second / 2)
	defer pace.Stop()
	for clone, r := range clones {
		testenv.Eventually(t, "the clone's relay to stop", func() bool {
			<-pace.C
			if status := clone.text(`select status from events where payload = 'staging'`); status != "pending" {
				t.Fatalf("the clone's event is %s", status)
			}
			b.insertAndWait("production")
			return !r.Running()
		})
		requireEnd(t, r, 1, "another copy of this database")
	}
	rows := b.count(`select count(*) from events`)
	if messages := len(b.messages()); rows != messages {
		t.Errorf("production has %d rows and %d messages", rows, messages)
	}
}

// The copy's relay publishes nothing while the original's runs, even if that has nothing to publish. It starts once that has stopped.
func TestCloneStopsBesideAQuietOriginal(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	testenv.OneVariant(t, "own")
	t.Parallel()
	for _, mode := range []string{"own", "any"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
			if mode == "any" {
				b.useAnyStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
			}
			original := b.streaming()
			ids := b.insert(1)
			b.awaitNonePending()
			clone := b.startCopy(b.takeSnapshot(""))
			ids = append(ids, b.insert(1)...)
			b.requireStream(ids)
			cloned := clone.insert(1)

			r := clone.start()
			testenv.Eventually(t, "the clone's relay to stop", func() bool {
				if b.last() > uint64(len(ids)) {
					t.Fatal("the clone's event is published")
				}
				return !r.Running()
			})
			requireEnd(t, r, 1, "has answered through NATS")

			r = clone.start()
			r.WaitLog("for it to stop")
			b.must(b.cluster.Stop(t.Context(), pgserver.Immediate))
			b.requireStream(append(ids, cloned...))
			if !original.Running() {
				t.Error("the original's relay has ended, so the test doesn't show that a relay without Postgres stays silent")
			}
		})
	}
}

// A clone that has its own stream keeps no relay from starting, not even the original's after a restart of its server.
func TestCloneWithItsOwnStreamIsNoRival(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
	r := b.streaming()
	ids := b.insert(1)
	b.awaitNonePending()
	r.Terminate()
	clone := b.startCopy(b.takeSnapshot(""))
	clone.runToEnd(0, "drop", b.slot())
	clone.runToEnd(0, "migrate")
	clone.grant()
	clone.streaming("STREAM=CLONE", "SUBJECT=clone.{aggregate_type}.{event_type}")

	ids = append(ids, b.insert(1)...)
	r = b.streaming()
	b.requireStream(ids)
	if strings.Contains(r.Logs(), "another copy") {
		t.Error("the original has waited for the clone")
	}
}

// Both servers have the same system identifier, and even their databases and slots have the same names and OIDs.
func TestServiceFromTheSameImageIsNoClone(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	shop := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
	shop.useAnyStream(jetstream.StreamConfig{})
	billing := shop.startCopy(shop.takeSnapshot(""))
	shop.streaming()
	ids := billing.pastRun(1)
	billing.must(billing.cluster.Stop(t.Context(), pgserver.Fast))
	billing.must(billing.cluster.Restart(t.Context()))
	billing.sql = billing.connect()

	r := billing.start()
	testenv.Eventually(t, "the relay to stream", func() bool {
		if strings.Contains(r.Logs(), "another copy") {
			t.Fatal("the relay takes the other service for its original")
		}
		return strings.Contains(r.Logs(), "msg=streaming")
	})
	billing.requireStream(append(ids, billing.insert(1)...))
}

// During a rolling deploy, either side can still run a release that knows no names of outboxes.
func TestCloneAndOriginalOfDifferentReleasesMeet(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for _, older := range []string{"original", "clone"} {
		t.Run("older "+older, func(t *testing.T) {
			t.Parallel()
			start := func(b *bundle, role string) *testenv.Relay {
				if role == older {
					return testenv.StartBinary(t, testenv.ReleaseBinary(t, "07a2b110"), b.asRelay(b.with()), "run")
				}
				return b.start()
			}
			b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
			b.useAnyStream(jetstream.StreamConfig{})
			b.pastRun(1)
			clone := b.startCopy(b.takeSnapshot(""))
			start(b, "original").WaitLog("msg=streaming")
			b.requireStatus("published", b.insert(1))
			start(clone, "clone").WaitLog("for it to stop")
		})
	}
}
