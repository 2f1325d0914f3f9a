package examples

import (
	"fmt"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// The events of a transaction are handled together, also if its last one was parked, or the consumer was killed in between.
func TestTransactions(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setup(t)
	number := 0
	publish := func(commit string, last bool) {
		t.Helper()
		number++
		msg := &nats.Msg{Subject: "events.order.placed", Header: nats.Header{"Outbox-Position": {fmt.Sprintf("1/%s/%d", commit, number)}, []string{"ce-id", "Nats-Msg-Id", "Outbox-Id"}[number%3]: {fmt.Sprint(number)}}}
		if last {
			msg.Header.Set("Outbox-Last", "true")
		}
		_, err := s.js.PublishMsg(t.Context(), msg)
		s.must(err)
	}
	start := func() *testenv.Relay {
		return s.startProgram([]string{build(t, "transactions")}, nil)
	}
	publish("0/0", false)
	publish("0/0", false)
	publish("0/A0", false)
	publish("0/A0", true)
	publish("0/B0", false)
	p := start()
	for _, want := range []string{"transaction 1/0/0: 1 events", "transaction 1/0/A0: 2 events"} {
		p.WaitLog(want)
	}
	p.Kill()
	publish("0/B0", false)
	publish("0/C0", true)
	p = start()
	for _, want := range []string{"transaction 1/0/B0: 2 events", "transaction 1/0/C0: 1 events"} {
		p.WaitLog(want)
	}
	testenv.Eventually(t, "all events in the inbox", func() bool { return s.count(`select count(*) from inbox where consumer = 'transactions'`) == number })

	// A new stream has other events under the sequences that the program has passed.
	p.Freeze()
	s.must(s.js.DeleteStream(t.Context(), "EVENTS"))
	s.createStream(jetstream.LimitsPolicy)
	for range 10 {
		publish("0/0", false)
	}
	p.Thaw()
	s.awaitCount(number, `select count(*) from inbox`)

	// Swept rows have no Outbox-Last, and this one returns to its first content.
	for i, version := range []string{"A", "B", "A"} {
		commit := fmt.Sprint("1/0/D", i)
		s.send(nats.Header{"Outbox-Id": {fmt.Sprint("row:sweep-1", i)}, "Outbox-Version": {version}, "Outbox-Position": {commit + "/1"}}, "")
		p.WaitLog("transaction " + commit + ": 1 events")
	}
}
