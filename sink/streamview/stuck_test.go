package streamview

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// watched is a stream with one consumer for the subject "orders".
type watched struct {
	*testing.T
	js       jetstream.JetStream
	view     *Stream
	consumer jetstream.Consumer
	seen     map[string]time.Time
	streams  int // how many were created
}

func (w *watched) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *watched) call(ctx context.Context, request, body string, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	reply, err := w.js.Conn().RequestWithContext(ctx, "$JS.API."+request, []byte(body))
	if err != nil {
		return err
	}
	var refusal struct{ Error *jetstream.APIError }
	err = errors.Join(json.Unmarshal(reply.Data, &refusal), json.Unmarshal(reply.Data, answer))
	if refusal.Error == nil {
		return err
	}
	return refusal.Error
}

// replaceStream gives each stream a new name. If streams of one name are deleted in quick succession, the files of the
// second can stay, and the next stream of that name inherits them.
//
// Source: fileStore.Delete in server/filestore.go of nats-server 2.10.27.
func (w *watched) replaceStream(retention jetstream.RetentionPolicy) jetstream.Stream {
	if w.view != nil {
		w.must(w.js.DeleteStream(w.Context(), w.view.Name))
	}
	w.streams++
	name := fmt.Sprint("S", w.streams)
	w.view = New(Link{Conn: w.js.Conn(), API: "$JS.API.", Call: w.call, Memory: new(Memory)}, name)
	stream, err := w.js.CreateStream(w.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{"orders", "users"}, Retention: retention})
	w.must(err)
	return stream
}

// awaitConsumer returns the consumer, once the server lists it.
func (w *watched) awaitConsumer() Consumer {
	w.Helper()
	var all []Consumer
	testenv.Eventually(w, "the consumer", func() bool {
		all, _, _ = w.view.Consumers(w.Context())
		return len(all) == 1
	})
	return all[0]
}

// publish stores n orders, each followed by three other messages.
func (w *watched) publish(n int) {
	for range n {
		for _, subject := range []string{"orders", "users", "users", "users"} {
			_, err := w.js.Publish(w.Context(), subject, nil)
			w.must(err)
		}
	}
}

// answer fetches n messages, and gives each this answer; empty: none.
func (w *watched) answer(n int, answer string) {
	for range n {
		m, err := w.consumer.Next()
		w.must(err)
		if answer != "" {
			_, err = w.js.Conn().Request(m.Reply(), []byte(answer), time.Minute)
			w.must(err)
		}
	}
}

// giveBackBatch fetches n messages, and then has them all delivered again.
func (w *watched) giveBackBatch(n int) {
	batch, err := w.consumer.Fetch(n)
	w.must(err)
	var held []jetstream.Msg
	for m := range batch.Messages() {
		held = append(held, m)
	}
	for _, m := range held {
		_, err = w.js.Conn().Request(m.Reply(), []byte("-NAK"), time.Minute)
		w.must(err)
	}
}

// requireStuckAt judges the server's info as if it came so much later, just after an ack if the server knows of any. 0: it isn't stuck.
func (w *watched) requireStuckAt(want uint64, later time.Duration) {
	w.Helper()
	consumer := w.awaitConsumer()
	info := consumer.info
	sightings := Sightings{w.seen, map[string]time.Time{}}
	info.TimeStamp = info.TimeStamp.Add(later)
	if info.AckFloor.Last != nil {
		info.AckFloor.Last = &info.TimeStamp
	}
	stream, err := w.view.Info(w.Context())
	w.must(err)
	stuck, err := w.view.FindStuck(w.Context(), stream, consumer, sightings)
	w.must(err)
	w.seen = sightings.Present
	if (stuck == nil) != (want == 0) || stuck != nil && stuck.Sequence != want {
		w.Errorf("after %s: %+v, want message %d; the consumer: %+v", later, stuck, want, *info)
	}
}

func TestFindStuck(t *testing.T) {
	testenv.CI(t)
	for _, version := range testenv.NATSVersions() {
		t.Run("nats-server "+version, func(t *testing.T) {
			server := testenv.NATSProcesses(t, testenv.NATSBinary(t, version), 1)[0]
			w := &watched{T: t}
			conn, err := nats.Connect(server.URL(), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
			w.must(err)
			defer conn.Close()
			w.js, err = jetstream.New(conn)
			w.must(err)
			begin := func(retention jetstream.RetentionPolicy, config jetstream.ConsumerConfig) {
				stream := w.replaceStream(retention)
				w.publish(10)
				config.Durable = "c"
				config.FilterSubject = "orders"
				config.AckWait = 5 * time.Minute
				w.seen = nil
				w.consumer, err = stream.CreateConsumer(t.Context(), config)
				w.must(err)
			}
			failSecond := func(retention jetstream.RetentionPolicy, times int) {
				begin(retention, jetstream.ConsumerConfig{})
				w.answer(1, "+ACK")
				w.answer(times, "-NAK")
				w.answer(1, "")
				w.answer(8, "+ACK")
			}
			failSecond(jetstream.LimitsPolicy, loopAfter-1)
			w.requireStuckAt(0, 2*time.Minute)
			failSecond(jetstream.LimitsPolicy, loopAfter)
			w.requireStuckAt(5, 2*time.Minute)
			// The finding stays when a gap in the stream ends the counting.
			stream, err := w.js.Stream(t.Context(), w.view.Name)
			w.must(err)
			w.must(stream.DeleteMsg(t.Context(), 6))
			w.requireStuckAt(5, 3*time.Minute)
			failSecond(jetstream.WorkQueuePolicy, loopAfter) // it has nothing to count
			w.requireStuckAt(0, 2*time.Minute)
			w.requireStuckAt(5, time.Hour)

			// It has never acknowledged anything, so no earlier sighting is needed.
			begin(jetstream.LimitsPolicy, jetstream.ConsumerConfig{MaxAckPending: 1})
			w.answer(2, "-NAK")
			w.answer(1, "")
			w.requireStuckAt(1, StuckAfter+time.Second)

			// A consumer with batches has given them back many times, and now advances.
			begin(jetstream.LimitsPolicy, jetstream.ConsumerConfig{MaxAckPending: 3})
			for range 2 * loopAfter {
				w.giveBackBatch(3)
			}
			w.answer(1, "+ACK")
			w.requireStuckAt(0, 2*time.Minute)

			begin(jetstream.LimitsPolicy, jetstream.ConsumerConfig{DeliverPolicy: jetstream.DeliverNewPolicy})
			w.publish(2)
			w.answer(2, "")
			w.requireStuckAt(41, 2*time.Minute)

			for policy, answer := range map[jetstream.AckPolicy]string{jetstream.AckExplicitPolicy: "+ACK", jetstream.AckNonePolicy: ""} {
				// A server that stops while it writes a consumer's state loses that state.
				// Source: consumerFileStore.Stop in server/filestore.go of nats-server 2.10.27.
				testenv.Eventually(t, "a restart that keeps the consumer's position", func() bool {
					begin(jetstream.LimitsPolicy, jetstream.ConsumerConfig{AckPolicy: policy})
					w.answer(2, answer)
					server.Terminate()
					server.Start()
					return w.awaitConsumer().info.AckFloor.Consumer == 2
				})
				w.requireStuckAt(0, time.Hour)
				w.requireStuckAt(9, time.Hour+StuckAfter)
			}
		})
	}
}
