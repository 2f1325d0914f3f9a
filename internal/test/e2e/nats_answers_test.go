package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func requireNoSubscriberBlamed(t *testing.T, r *testenv.Relay) {
	t.Helper()
	if strings.Contains(r.Logs(), "core NATS subscriber") {
		t.Fatal("the relay mistakes the stream's answer for a subscriber's reply")
	}
}

// With replicas, the leader on nats-server 2.10 keeps the id of a message that it has refused. It then answers "duplicate" without a
// sequence for the whole duplicate window. The other replicas don't have that id.
func TestBlockedMessageIDEndsWithANewLeader(t *testing.T) {
	testenv.CI(t)
	runInBothModes(t, func(t *testing.T, mode string) {
		b := setupServed(t)
		b.dialProcess(testenv.ConfiguredNATS(t, testenv.NATSBinary(t, testenv.OldestNATS), 3, testenv.NoRoutePool)[0])
		testenv.Eventually(t, "the stream", func() bool {
			_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.*.*"}, Replicas: 3,
				Retention: jetstream.WorkQueuePolicy, MaxMsgs: 1, Discard: jetstream.DiscardNew, Duplicates: time.Hour})
			return err == nil
		})
		b.env["OUTBOX_STREAM_MODE"] = mode
		r := b.streaming()
		ids := b.insert(2)
		r.WaitLog("if the stream is full")
		b.consume(1)
		testenv.Eventually(t, "status to advise another leader", func() bool {
			requireNoSubscriberBlamed(t, r)
			return strings.Contains(b.runToEnd(0, "status"), "`nats stream cluster step-down EVENTS`")
		})
		b.requireStatus("pending", ids[1:])

		_, err := b.js.Conn().RequestWithContext(t.Context(), "$JS.API.STREAM.LEADER.STEPDOWN.EVENTS", nil)
		b.must(err)
		b.requireStatus("published", ids)
		b.requireStream(ids[1:])
	})
}

// A leader that is just stepping down answers with an error that has no err_code. That moment is too short to hit, so a
// subscriber sends the same answer.
//
// Source: processClusteredInboundMsg in nats-server 2.10.27, server/jetstream_cluster.go.
func TestErrorWithoutACodeBlamesNoSubscriber(t *testing.T) {
	testenv.CI(t)
	runInBothModes(t, func(t *testing.T, mode string) {
		b := setupServed(t)
		b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}})
		r := b.streaming("STREAM_MODE=" + mode)
		conn := b.js.Conn()
		subscriber, err := conn.SubscribeSync("events.>")
		b.must(err)
		b.must(conn.Flush())
		ids := b.insert(1)
		event, err := subscriber.NextMsgWithContext(t.Context())
		b.must(err)
		b.must(event.Respond([]byte(`{"error":{"code":503,"description":"raft: not leader"},"stream":"EVENTS","seq":0}`)))
		r.WaitLog("raft: not leader")

		b.requireStatus("published", ids)
		b.requireStream(ids)
		requireNoSubscriberBlamed(t, r)
	})
}
