package sink

import (
	"encoding/json"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/machine"
)

// BenchmarkFastIngest publishes to a stream with three replicas, each message after the one before it: with an answer for each, as
// the relay does, and in a fast-ingest batch of NATS 2.14, which answers once for up to 500.
func BenchmarkFastIngest(b *testing.B) {
	nodes := testenv.NATSProcesses(b, testenv.NATSBinary(b, ""), 3)
	for _, batch := range []bool{false, true} {
		b.Run(fmt.Sprintf("batch=%t", batch), func(b *testing.B) {
			nc, err := nats.Connect(nodes[0].URL())
			if err != nil {
				b.Fatal(err)
			}
			defer nc.Close()
			js, err := jetstream.New(nc)
			if err != nil {
				b.Fatal(err)
			}
			config := jetstream.StreamConfig{Name: "S" + strconv.Itoa(b.N), Subjects: []string{"s"}, Replicas: 3, AllowBatchPublish: true}
			testenv.Eventually(b, "a stream with three replicas", func() bool { _, err = js.CreateStream(b.Context(), config); return err == nil })
			defer js.DeleteStream(b.Context(), config.Name)
			cpu := func() (sum time.Duration) {
				for _, node := range nodes {
					used, err := machine.ProcessCPU(node.Pid())
					if err != nil {
						b.Fatal(err)
					}
					sum += used
				}
				return sum
			}
			before := cpu()
			b.ResetTimer()
			publishChained(b, nc, batch)
			b.StopTimer()
			b.ReportMetric(float64((cpu()-before).Nanoseconds())/1000/float64(b.N), "servers-us/op")
		})
	}
}

// publishChained publishes b.N messages, with at most 8,192 that are not answered.
func publishChained(b *testing.B, nc *nats.Conn, batch bool) {
	inbox := nats.NewInbox()
	var answered atomic.Int64
	moved := make(chan struct{}, 1)
	sub, err := nc.Subscribe(inbox+".>", func(m *nats.Msg) {
		var answer struct {
			Error      any
			Seq, Count int64 // up to which message of the batch all are stored; count: at its end
		}
		if err := json.Unmarshal(m.Data, &answer); err != nil || answer.Error != nil {
			b.Errorf("%s (%v)", m.Data, err)
		}
		answered.Store(max(answer.Seq, answer.Count))
		select {
		case moved <- struct{}{}:
		default:
		}
	})
	if err != nil {
		b.Fatal(err)
	}
	defer sub.Unsubscribe()
	await := func(n int64) {
		for answered.Load() < n && !b.Failed() {
			select {
			case <-moved:
			case <-time.After(10 * time.Second):
				b.Fatalf("%d of %d messages answered", answered.Load(), b.N)
			}
		}
	}
	data := make([]byte, 200)
	for i := 1; i <= b.N; i++ {
		await(int64(i - 8192))
		m := &nats.Msg{Subject: "s", Data: data, Reply: inbox + "." + strconv.Itoa(i), Header: nats.Header{
			"Nats-Msg-Id": {"event_01JH000000000000" + strconv.Itoa(i)}, "Nats-Expected-Last-Sequence": {strconv.Itoa(i - 1)}}}
		if batch {
			operation := 1 // continue
			switch i {
			case b.N:
				operation = 2 // end
			case 1:
				operation = 0 // begin
			}
			m.Reply = inbox + ".batch.500.fail." + strconv.Itoa(i) + "." + strconv.Itoa(operation) + ".$FI"
		}
		if err := nc.PublishMsg(m); err != nil {
			b.Fatal(err)
		}
	}
	await(int64(b.N))
}
