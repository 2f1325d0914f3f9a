package streamview

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func TestOnlyARecentCountOfDeadLettersIsRead(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	for value, want := range map[string]string{
		"2 7 1800000000":                    "&{2 7}",
		"0 7 1799992800":                    "&{0 7}",
		"2 7 1799992799":                    "<nil>",
		"2 7 999999999999":                  "<nil>",
		"0 0 1800000000":                    "<nil>",
		"-2 7 1800000000":                   "<nil>",
		"99999999999999999999 7 1800000000": "<nil>",
		"2 7 1800000000\n<img>":             "<nil>",
		strings.Repeat("1 ", 100_000) + "1": "<nil>",
		"":                                  "<nil>",
	} {
		if got := fmt.Sprint(parseDeadLetters(map[string]string{"inbox.dead_letters": value}, now)); got != want {
			t.Errorf("%.40q gives %s, want %s", value, got, want)
		}
	}
	if inbox := parseInbox(map[string]string{"inbox.id": "1", "inbox.name": strings.Repeat("x", 100_000)}); inbox != nil {
		t.Error("a huge name is accepted")
	}
}

func TestLagIsReadOnlyWhenAConsumerWithABacklogHasMoved(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	w := &watched{T: t}
	conn, err := nats.Connect(testenv.NATSProcesses(t, testenv.NATSBinary(t, ""), 1)[0].URL())
	w.must(err)
	defer conn.Close()
	w.js, err = jetstream.New(conn)
	w.must(err)
	stream := w.replaceStream(jetstream.LimitsPolicy)
	w.consumer, err = stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "c", FilterSubject: "orders"})
	w.must(err)
	requests := 0
	counted := New(Link{Conn: conn, API: "$JS.API.", Memory: new(Memory), Call: func(ctx context.Context, request, body string, answer any) error {
		requests++
		return w.call(ctx, request, body, answer)
	}}, w.view.Name)

	var meter LagMeter
	requireLagSince := func(sequence uint64, wantRequests int) {
		t.Helper()
		consumers := []Consumer{w.awaitConsumer()}
		info := consumers[0].info
		info.TimeStamp = info.TimeStamp.Add(time.Hour)
		requests = 0
		meter.Measure(t.Context(), counted, consumers)
		want := 0.0
		if sequence > 0 {
			m, err := stream.GetMsg(t.Context(), sequence)
			w.must(err)
			want = info.TimeStamp.Sub(m.Time).Round(time.Millisecond).Seconds()
		}
		if got := *consumers[0].LagSeconds; got != want || requests != wantRequests {
			t.Errorf("the lag is %v s after %d requests, want %v after %d", got, requests, want, wantRequests)
		}
	}
	requireLagSince(0, 0)
	w.publish(1)
	time.Sleep(5 * time.Millisecond) // so that the messages' times differ
	w.publish(1)
	requireLagSince(1, 2)
	requireLagSince(1, 0)
	w.answer(1, "+ACK")
	requireLagSince(5, 2)
	w.answer(1, "+ACK")
	requireLagSince(0, 0)
}
