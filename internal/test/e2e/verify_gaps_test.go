package e2e

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/ops/verify"
	"outbox-relay/internal/test/testenv"
)

// setupStream starts a relay on a stream with these options.
func setupStream(t *testing.T, config jetstream.StreamConfig, changes ...string) *bundle {
	t.Helper()
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	config.Name = "EVENTS"
	config.Subjects = []string{"events.*.*"}
	b.env = b.with(changes...)
	b.makeStream(config)
	b.streaming()
	return b
}

// An option of the stream explains a gap only while it is in effect.
func TestVerifyStreamOptions(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	t.Run("ttl", func(t *testing.T) {
		b := setupStream(t, jetstream.StreamConfig{AllowMsgTTL: true})
		ids := b.requireStream(b.insert(5))
		b.must(b.stream().DeleteMsg(t.Context(), 3))
		b.runToEnd(0, "wait")
		b.requireFindings("missing " + ids[2].id)
	})
	t.Run("in effect", func(t *testing.T) {
		b := setupStream(t, jetstream.StreamConfig{AllowMsgTTL: true, MaxMsgsPerSubject: 3})
		b.exec(`insert into events (aggregate_type, event_type, payload, headers) values ('a', 'a', '1', null), ('b', 'b', '2', '{"Nats-TTL": "1s"}')`)
		b.requireStatus("published", b.insert(5))
		testenv.Eventually(t, "a message to expire", func() bool { return b.stream().CachedInfo().State.Msgs == 4 })
		b.requireNotJudged(b.requireFindings(""), verify.Removed, 3)
	})
}

func TestGapIsAFindingUntilAccepted(t *testing.T) {
	testenv.CI(t)
	b := setupStream(t, jetstream.StreamConfig{})
	ids := b.insert(5)
	b.requireStatus("published", ids)
	b.exec(`delete from events where id = $1`, ids[1])
	b.must(b.stream().DeleteMsg(t.Context(), 2))
	requireWords(t, b.runToEnd(1, "verify", "--repair", "--yes"), "1  gone from the stream", "at sequence 2", "--accept-gaps", "Judged 4 of 4 rows")
	b.must(b.stream().DeleteMsg(t.Context(), 3))
	b.runToEnd(2, "verify", "--accept-gaps", "--repair")
	b.runToEnd(0, "verify", "--accept-gaps", "--yes")
	b.requireNotJudged(b.requireFindings("", "--repair", "--all", "--yes"), verify.Accepted, 1)

	later := b.insert(3)
	b.requireStatus("published", later)
	b.must(b.stream().DeleteMsg(t.Context(), 7))
	b.requireFindings("missing " + later[1])
	b.requireFindings("", "--repair", "--yes")
}

// Rows from before the facts are judged only by the stream's gaps.
func TestVerifyWithoutFacts(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id serial primary key, payload text, sent bool default false); insert into box (sent) values (true)`, strings.Fields(flagMarker)...)
	g.migrate()
	g.streaming()
	g.exec(`insert into box (payload) values ('a'), ('b'), ('c')`)
	g.expect(0, "", "wait")
	g.requireNotJudged(g.requireFindings(""), verify.BeforeRelay, 1)

	g.exec(`update outbox_relay.outbox_relay_checkpoints set facts = '{}'`)
	report := g.requireFindings("")
	g.requireNotJudged(report, verify.Uncertain, 1)
	if !strings.Contains(strings.Join(report.Notes, " "), "Nothing records when") {
		t.Errorf("the notes are %q", report.Notes)
	}
	g.must(g.stream().DeleteMsg(t.Context(), 2))
	g.requireFindings("missing 3")
}

func TestRowThatWaitsTooLongIsAFinding(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	for _, follow := range []string{"inserts", "rows"} {
		t.Run(follow, func(t *testing.T) {
			t.Parallel()
			g := setupGuest(t, `create table box (id serial primary key, payload text, made timestamptz default now() - interval '1 hour', sent timestamptz);
				insert into box default values`, "COLUMN_PUBLISHED_AT=sent", "COLUMN_CREATED_AT=made", "PUBLISH_PENDING=true", "FOLLOW="+follow)
			g.migrate()
			r := g.streaming("AFTER_PUBLISH=keep", "FOLLOW=inserts")
			g.requireIDs("1")
			requireLeaves(t, r)
			g.expect(0, "Done", consentCommand)
			r = g.streaming()
			g.expect(0, "No findings", "verify")
			requireLeaves(t, r)
			g.exec(`insert into box (made) values (now()), (default)`)
			g.requireNotJudged(g.requireFindings("stuck 3"), verify.InFlight, 1)
		})
	}
}

func TestReplayKeepsUnreadMessages(t *testing.T) {
	testenv.CI(t)
	b := setupStream(t, jetstream.StreamConfig{MaxMsgs: 4})
	ids := b.insert(6)
	b.requireStatus("published", ids)
	consumer, err := b.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: "mail", AckPolicy: jetstream.AckExplicitPolicy})
	b.must(err)
	m, err := consumer.Next()
	b.must(err)
	b.must(m.DoubleAck(t.Context()))
	requireWords(t, b.runToEnd(1, "verify", "--repair", "--all", "--yes"), "unread messages (about 1)", "max_msgs", "--force")
	requireWords(t, b.runToEnd(1, "replay", "--all", "--yes"), "unread messages (about 5)")
	b.runToEnd(0, "replay", "--id", ids[0], "--yes")
	if last := b.last(); last != 7 {
		t.Fatalf("the stream ends at %d, want 7", last)
	}
	requireWords(t, b.runToEnd(0, "replay", "--id", ids[1], "--yes", "--force"), "Warning: publishing 1 row")

	// A deleted message is not unread: of 5 to 8, the consumer has read 5, and 7 is gone.
	m, err = consumer.Next()
	b.must(err)
	b.must(m.DoubleAck(t.Context()))
	b.must(b.stream().DeleteMsg(t.Context(), 7))
	b.runToEnd(0, "replay", "--id", ids[0], "--id", ids[1], "--yes")
}

func TestRepairOfLostWorkQueue(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.workQueue()
	r := b.streaming()
	b.requireStatus("published", b.insert(3))
	requireLeaves(t, r)
	b.awaitFreeSlot()
	b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
	b.workQueue()
	b.adopt(0, b.with(), "--stream-lost")
	b.streaming()
	requireWords(t, b.runToEnd(1, "verify", "--repair", "--yes"), "To replay: 0 rows", "3  gone from the stream", "--all")
	requireWords(t, b.runToEnd(0, "verify", "--repair", "--all", "--yes"), "up to 3 rows again, also events that they have acknowledged")
	b.consume(3)
	b.requireFindings("")
}

func TestShowAfterFilterWasWidened(t *testing.T) {
	testenv.Full(t)
	b := setupStream(t, jetstream.StreamConfig{})
	b.exec(`insert into events (aggregate_type, event_type, payload) values ('invoice', 'a', '1'), ('order', 'a', '2')`)
	b.runToEnd(0, "wait")
	config := jetstream.ConsumerConfig{Durable: "mail", AckPolicy: jetstream.AckExplicitPolicy, FilterSubject: "events.order.*"}
	consumer, err := b.js.CreateConsumer(t.Context(), "EVENTS", config)
	b.must(err)
	m, err := consumer.Next()
	b.must(err)
	b.must(m.DoubleAck(t.Context()))
	messages := b.messages()
	requireWords(t, b.runToEnd(0, "show", messages[1].id), "mail: acknowledged\n")
	config.FilterSubject = ""
	_, err = b.js.UpdateConsumer(t.Context(), "EVENTS", config)
	b.must(err)
	requireWords(t, b.runToEnd(0, "show", messages[0].id), "mail: passed")
}

// It runs alone. NATS is in this process, and next to other tests it can't encode such messages within a request's timeout.
func TestVerifyAndShowLargeEvents(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	b := setupFreshOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: func(o *server.Options) { o.MaxPayload = 8 << 20 }})
	b.streaming()
	b.exec(`insert into events (aggregate_type, aggregate_id, event_type, payload) select 'a', 'large', 'b', to_jsonb(repeat('x', 7000000)) from generate_series(1, 12)`)
	b.runToEnd(0, "wait")
	if report := b.requireFindings(""); report.Matched != 12 {
		t.Errorf("verify reports %+v", report)
	}
	var shown struct {
		Events []struct{ Message *json.RawMessage }
	}
	b.runForJSON(0, &shown, "show", "--aggregate-id", "large")
	for i, e := range shown.Events {
		if e.Message == nil {
			t.Errorf("event %d of %d is not located", i+1, len(shown.Events))
		}
	}
}

func TestVerifyAttachedPartition(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id int primary key, payload text, sent timestamptz) partition by range (id);
		create table low partition of box for values from (0) to (10)`, "COLUMN_PUBLISHED_AT=sent")
	g.migrate()
	g.streaming()
	g.exec(`insert into box values (1, 'a'), (2, 'b'), (3, 'c'); create table high (like box including all); insert into high values (11, 'd', now()), (12, 'e', now())`)
	g.exec(`alter table box attach partition high for values from (10) to (20)`)
	g.expect(0, "", "wait")
	g.requireNotJudged(g.requireFindings(""), verify.Uncertain, 2)

	g.must(g.stream().DeleteMsg(t.Context(), 2))
	g.expect(0, "1 row missing, and 0 rows not judged", "verify --repair --yes")
}
