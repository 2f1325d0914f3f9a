package sink

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/window"
)

// A link is cut with 60 events under way, which land when half of them were sent again
// and stored. So each of two lots of copies, which have no name and a name, holds
// refusals, and all messages are gone: the stream is a work queue with a quick worker.
// Nobody else publishes, so the answers that come tell all.
func TestLateCopiesOnAWorkQueue(t *testing.T) {
	t.Parallel()
	const events = 61
	server := testenv.NATS(t, testenv.NATSOptions{})
	stream := startWorker(t, admin(t, server))
	gates := openGates(t, server.URL(), 1, 30)
	client := connectTo(t, chainConfig(gates.url, 1))
	outcomes := &settled{}
	chain, stop := runChain(t, client, window.InTransit{}, outcomes)
	publishNumbered(t, chain, 0, 1)
	if err := chain.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	hearNow(chain)

	publishNumbered(t, chain, 1, events)
	first := <-gates.made
	testenv.Eventually(t, "all publishes", func() bool { return first.count() == events })
	first.client.Close()
	second := <-gates.made
	testenv.Eventually(t, "all sent again", func() bool { return second.count() == events-1 })
	testenv.Eventually(t, "half of them stored", func() bool { return state(t, stream).LastSeq == 1+30 })
	first.open()
	testenv.Eventually(t, "the rest of the first copies stored, and all consumed", func() bool {
		s := state(t, stream)
		return s.LastSeq == events && s.Msgs == 0
	})
	second.open()
	testenv.Eventually(t, "all stored", func() bool { return chain.Done() == events })
	if err := stop(); err != nil && err != context.Canceled {
		t.Error(err)
	}
	if last := state(t, stream).LastSeq; last != events || len(outcomes.stored) != events {
		t.Errorf("%d messages, and %d events count as stored; want %d", last, len(outcomes.stored), events)
	}
}

// publishNumbered publishes events by numbers, which are the outcomes' names for them, too.
func publishNumbered(t *testing.T, chain *Chain, from, to uint64) {
	t.Helper()
	for i := from; i < to; i++ {
		e := sample()
		e.ID = fmt.Appendf(nil, "event_%d", i)
		if err := chain.Publish(t.Context(), i, e); err != nil {
			t.Fatal(err)
		}
	}
	chain.Flush()
}

// hearNow lets a chain that has just begun send more than one event.
func hearNow(chain *Chain) {
	chain.mu.Lock()
	defer chain.mu.Unlock()
	chain.window.Answer(window.Reply{}, window.Ack{Stream: []byte(owner.Name)}, time.Now().Add(10*time.Second))
}

// A session has died with events under way, and the next one has sent the first of them, alone.
// Then all of the first copies land, and the messages of those that the next session has not read yet
// are consumed: they are no messages of others.
func TestLateCopiesOfAnEarlierSession(t *testing.T) {
	t.Parallel()
	const events = 9
	server := testenv.NATS(t, testenv.NATSOptions{})
	gates := openGates(t, server.URL(), 1, 0)
	first, stop := runChain(t, connectTo(t, chainConfig(gates.url, 1)), window.InTransit{}, indifferent{})
	dying := <-gates.made
	publishNumbered(t, first, 0, 1)
	if err := first.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	hearNow(first)
	publishNumbered(t, first, 1, events)
	testenv.Eventually(t, "all publishes", func() bool { return dying.count() == events })
	if err := stop(); err != context.Canceled {
		t.Fatal(err)
	}

	outcomes := &settled{}
	second, ended := startChain(t, connectTo(t, chainConfig(gates.url, 1)), Origin{InTransit: window.InTransit{Events: 100, End: math.MaxUint64}}, outcomes)
	living := <-gates.made
	publishNumbered(t, second, 1, 2)
	testenv.Eventually(t, "the event that is sent again", func() bool { return living.count() == 1 })
	dying.open()
	stream, err := admin(t, server).Stream(t.Context(), owner.Name)
	if err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "all of the first copies stored", func() bool { return state(t, stream).LastSeq == events })
	for n := uint64(3); n <= events; n++ {
		if err := stream.DeleteMsg(t.Context(), n); err != nil {
			t.Fatal(err)
		}
	}
	living.open()
	testenv.Eventually(t, "an end, or messages of others", func() bool { return len(ended) > 0 || outcomes.foreign.Load() > 0 })
	if n := outcomes.foreign.Load(); n > 0 {
		t.Fatalf("%d messages were taken for those of others", n)
	}
	if err := <-ended; !errors.Is(err, window.ErrUnmatched) {
		t.Errorf("the chain ended with %v", err)
	}
}

// A session has ended with events under way, since others have published: the next one sends them
// to other places. It waits until they can't land any more: one would fit the place of another, and
// the event would be stored twice.
func TestLateCopiesBehindMessagesOfOthers(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const events = 5
	server := testenv.NATS(t, testenv.NATSOptions{})
	js := admin(t, server)
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: owner.Name, Subjects: []string{owner.Subjects}, Duplicates: 100 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	gates := openGates(t, server.URL(), 1, 1)
	client := connectTo(t, chainConfig(gates.url, 1))
	first, ended := startChain(t, client, Origin{}, indifferent{})
	dying := <-gates.made
	publishNumbered(t, first, 0, 1)
	if err := first.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	hearNow(first)
	publishNumbered(t, first, 1, events)
	testenv.Eventually(t, "all publishes", func() bool { return dying.count() == events })
	for range 2 { // only a message that may be the relay's own ends a session
		if _, err := js.PublishMsg(t.Context(), &nats.Msg{Subject: "events.of.others", Header: nats.Header{"Outbox-Position": {"1/0/1/1"}}}); err != nil {
			t.Fatal(err)
		}
	}
	dying.client.Close()
	if err := <-ended; !errors.Is(err, window.ErrUnmatched) {
		t.Fatalf("the first chain ended with %v", err)
	}

	second, ended := startChain(t, client, Origin{Foreign: true, Shifted: true, InTransit: window.InTransit{Events: 100, End: math.MaxUint64}}, indifferent{})
	living := <-gates.made
	go func() { // ends with the test, where the chain waits
		for i := uint64(1); i < events; i++ {
			e := sample()
			e.ID = fmt.Appendf(nil, "event_%d", i)
			if second.Publish(t.Context(), i, e) != nil || i == 1 && second.Drain(t.Context()) != nil {
				return
			}
			hearNow(second)
		}
		second.Flush()
	}()
	testenv.Eventually(t, "the second chain to wait, or to send all", func() bool {
		_, why := second.Interrupted()
		return why != nil || living.count() == events-1
	})
	dying.open()
	if _, why := second.Interrupted(); why == nil {
		testenv.Eventually(t, "a copy of the last event behind the first", func() bool { return state(t, stream).LastSeq == 5 })
		landed := time.Now()
		testenv.Eventually(t, "the duplicate window to end", func() bool { return time.Since(landed) > 500*time.Millisecond })
	}
	living.open()
	testenv.Eventually(t, "an end, or all events stored", func() bool { return len(ended) > 0 || second.Done() >= events-1 })
	places := map[string]int{}
	for n := uint64(1); n <= state(t, stream).LastSeq; n++ {
		id, err := client.MessageID(t.Context(), owner.Name, n)
		if err != nil {
			t.Fatal(err)
		}
		if places[id]++; id != "" && places[id] > 1 {
			t.Errorf("%s is stored again at %d", id, n)
		}
	}
}

// startChain runs a chain behind the stream's last message, and returns how it ends.
func startChain(t *testing.T, c *Client, from Origin, listener Listener) (*Chain, <-chan error) {
	t.Helper()
	stream, err := c.OpenStream(t.Context(), c.config.Stream)
	if err != nil {
		t.Fatal(err)
	}
	from.Stream, from.Message, from.LookEvery = stream, c.config.Message, time.Minute
	chain := c.NewChain(from, listener, blindInspector{})
	ended := make(chan error, 1)
	go func() { ended <- chain.Run(t.Context()) }()
	return chain, ended
}

// startWorker makes the stream a work queue, from which all is taken at once.
func startWorker(t *testing.T, js jetstream.JetStream) jetstream.Stream {
	t.Helper()
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: owner.Name, Subjects: []string{owner.Subjects}, Retention: jetstream.WorkQueuePolicy})
	if err != nil {
		t.Fatal(err)
	}
	consumer, err := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "worker", AckPolicy: jetstream.AckExplicitPolicy})
	if err != nil {
		t.Fatal(err)
	}
	consuming, err := consumer.Consume(func(m jetstream.Msg) { _ = m.Ack() })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(consuming.Stop)
	return stream
}

func state(t *testing.T, stream jetstream.Stream) jetstream.StreamState {
	t.Helper()
	info, err := stream.Info(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return info.State
}

// gates is a proxy to a server; each connection has a gate.
type gates struct {
	url  string
	made chan *gate
}

// gate lets what a client writes pass, but of publishes only so many, until it is opened.
// Where the client has gone, what it wrote still passes.
type gate struct {
	client, server net.Conn

	mu        sync.Mutex
	publishes int    // that came
	limit     int    // of those that pass
	rest      []byte // of a message that did not come whole
	held      []byte
}

// openGates returns a proxy whose first connections let so many publishes pass.
func openGates(t *testing.T, server string, limits ...int) *gates {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	g := &gates{url: "nats://" + listener.Addr().String(), made: make(chan *gate, len(limits))}
	var serving sync.WaitGroup
	t.Cleanup(func() { listener.Close(); serving.Wait() })
	serving.Go(func() {
		for _, limit := range limits {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", strings.TrimPrefix(server, "nats://"))
			if err != nil {
				client.Close()
				return
			}
			t.Cleanup(func() { client.Close(); server.Close() })
			gate := &gate{client: client, server: server, limit: limit}
			go gate.copy(client, gate.pass)
			go gate.copy(server, func(p []byte) { _, _ = client.Write(p) })
			g.made <- gate
		}
	})
	return g
}

func (g *gate) copy(from net.Conn, pass func([]byte)) {
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		pass(buf[:n])
		if err != nil {
			return
		}
	}
}

// pass takes what the client has written.
func (g *gate) pass(p []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.rest = append(g.rest, p...)
	for {
		line, _, whole := bytes.Cut(g.rest, []byte("\r\n"))
		if !whole {
			return
		}
		size, event := len(line)+2, bytes.HasPrefix(line, []byte("HPUB events."))
		if words := strings.Fields(string(line)); event || words[0] == "PUB" || words[0] == "HPUB" {
			body, _ := strconv.Atoi(words[len(words)-1])
			size += body + 2
		}
		if len(g.rest) < size {
			return
		}
		if event {
			g.publishes++
		}
		if event && g.publishes > g.limit {
			g.held = append(g.held, g.rest[:size]...)
		} else {
			_, _ = g.server.Write(g.rest[:size])
		}
		g.rest = g.rest[size:]
	}
}

// open lets pass what was held, and all that comes.
func (g *gate) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.limit = 1 << 30
	_, _ = g.server.Write(g.held)
	g.held = nil
}

func (g *gate) count() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.publishes
}

// Events are acknowledged between the stream's answer about its end and its use. The stream has forgotten
// nothing.
func TestAcksDuringALook(t *testing.T) {
	t.Parallel()
	server := testenv.NATS(t, testenv.NATSOptions{})
	chain, stop := runChain(t, connectTo(t, chainConfig(server.URL(), 1)), window.InTransit{}, indifferent{})
	publish := func(from, to uint64) {
		publishNumbered(t, chain, from, to)
		if err := chain.Drain(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	publish(0, 1)
	acknowledged, looked := chain.Acknowledged(), time.Now()
	stream, err := chain.look(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	publish(1, 4)
	if late, err := chain.match(t.Context(), stream, acknowledged, looked); late || err != nil {
		t.Errorf("late: %t, error: %v", late, err)
	}
	if err := stop(); err != context.Canceled {
		t.Error(err)
	}
}
