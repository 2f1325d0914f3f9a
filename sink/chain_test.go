package sink

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/message"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// indifferent takes every outcome.
type indifferent struct{}

func (indifferent) Stored(window.Stored)                                         {}
func (indifferent) Rejected(context.Context, uint64, *event.Event, string) error { return nil }
func (indifferent) CheckHold(*event.Event) error                                 { return nil }
func (indifferent) Accounted(uint64)                                             {}
func (indifferent) Others(context.Context, window.Others) error                  { return nil }
func (indifferent) Claimed(ctx context.Context, look func(context.Context) error) error {
	return look(ctx)
}
func (indifferent) Foreign(context.Context, int) error                   { return nil }
func (indifferent) Resync(window.Reason)                                 {}
func (indifferent) IsParked(context.Context, *event.Event) (bool, error) { return false, nil }
func (indifferent) HasRegularPublisher() bool                            { return false }
func (indifferent) StoredIn(string, window.Stored)                       {}
func (indifferent) Reached(route.Mapping)                                {}
func (indifferent) Waiting(*fault.Error)                                 {}
func (indifferent) RecentSubjects(context.Context) ([]string, error)     { return nil, nil }

// blindInspector finds no damage.
type blindInspector struct{}

func (blindInspector) InspectOwnStream(context.Context, OwnStream) error       { return nil }
func (blindInspector) InspectEnd(context.Context, OwnStream) error             { return nil }
func (blindInspector) InspectConsumers(context.Context, string, time.Duration) {}
func (blindInspector) NoteStored(window.Stored)                                {}
func (blindInspector) NoteOmitted(pglogrepl.LSN)                               {}
func (blindInspector) ListStreams() []string                                   { return nil }

// chainConfig is that of a chain whose stream the relay makes.
func chainConfig(server string, replicas int) Config {
	config := Config{Servers: []string{server}, Stream: owner, MaxInflight: 100, MaxBytes: 1 << 20,
		Message: message.Config{Subject: []message.Token{{Literal: "events"}, {Column: "aggregate_type"}, {Column: "event_type"}}}}
	config.Stream.Create, config.Stream.Replicas = true, replicas
	return config
}

// runChain runs a chain behind the stream's last message until the function that
// it returns is called, which waits for its end.
func runChain(t testing.TB, c *Client, earlier window.InTransit, listener Listener) (chain *Chain, stop func() error) {
	t.Helper()
	stream, err := c.OpenStream(t.Context(), c.config.Stream)
	if err != nil {
		t.Fatal(err)
	}
	chain = c.NewChain(Origin{Stream: stream, Message: c.config.Message, InTransit: earlier, LookEvery: time.Minute}, listener, blindInspector{})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- chain.Run(ctx) }()
	return chain, func() error { cancel(); return <-ended }
}

// A session that ends by a fault of Postgres leaves publishes that were not written yet. They are
// answered before it ends, so that its successor neither writes them nor waits for them.
func TestNothingIsLeftToTheNextChain(t *testing.T) {
	t.Parallel()
	// On a busy machine an answer can come too late.
	testenv.Eventually(t, "a chain that ends with its event stored", func() bool {
		server := testenv.NATS(t, testenv.NATSOptions{})
		defer server.Stop()
		client := connectTo(t, chainConfig(server.URL(), 1))
		client.AllLanded()
		chain, stop := runChain(t, client, window.InTransit{}, indifferent{})
		requireNoError(t, chain.Publish(t.Context(), 0, sample()))
		_ = stop()
		mayLand := time.Now().Before(client.Landing())
		if !mayLand && chain.Done() != 1 {
			t.Fatal("a copy is neither answered nor awaited")
		}
		return !mayLand
	})
}

func TestUnansweredCopiesMayLand(t *testing.T) {
	t.Parallel()
	server := testenv.NATS(t, testenv.NATSOptions{})
	client := connectTo(t, chainConfig(openGates(t, server.URL(), 0).url, 1))
	client.AllLanded()
	chain, stop := runChain(t, client, window.InTransit{}, indifferent{})
	publishNumbered(t, chain, 0, 1)
	ending := time.Now()
	_ = stop()
	client.MayLand(time.Time{}) // an earlier time changes nothing
	if left := client.Landing().Sub(ending); left < window.TransitWait {
		t.Errorf("the copy gets %s to land", left)
	}
}

// A copy that an earlier chain sent can land when this one has begun, and be
// consumed at once: what is gone then was the event, which is not to be sent
// again. Of an event that no earlier chain can have sent it was somebody else's.
func TestLateCopiesThatAreGone(t *testing.T) {
	testenv.NotShort(t)
	t.Parallel()
	for name, c := range map[string]struct {
		earlier window.InTransit
		want    uint64 // the stream's last sequence
	}{
		"from before":      {window.InTransit{Events: 10, End: 100}, 1},
		"clean stop":       {window.InTransit{Events: 0, End: 100}, 2},
		"committed later":  {window.InTransit{Events: 10, End: 50}, 2},
		"beyond the bound": {window.InTransit{Events: 3, End: 100}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			server := testenv.NATS(t, testenv.NATSOptions{})
			client := connectTo(t, chainConfig(server.URL(), 1))
			chain, stop := runChain(t, client, c.earlier, indifferent{})

			js, err := jetstream.New(client.nc)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := js.Publish(t.Context(), "events.late.copy", nil); err != nil {
				t.Fatal(err)
			}
			stream, err := js.Stream(t.Context(), owner.Name)
			if err != nil {
				t.Fatal(err)
			}
			if err := stream.DeleteMsg(t.Context(), 1); err != nil {
				t.Fatal(err)
			}
			e := sample()
			e.Position.Commit = 70
			if err := chain.Publish(t.Context(), 5, e); err != nil {
				t.Fatal(err)
			}
			if err := chain.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			info, err := stream.Info(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if info.State.LastSeq != c.want {
				t.Fatalf("the stream ends at %d, want %d", info.State.LastSeq, c.want)
			}
			if err := stop(); err != context.Canceled {
				t.Fatal(err)
			}
		})
	}
}

// The acks of one server come on one subject, but for events that are sent alone, as
// the first is; those of several on one for each event.
func TestSubjectsOfAcks(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const events = 200
	binary := testenv.NATSBinary(t, "")
	single, cluster := testenv.NATSProcesses(t, binary, 1)[0], testenv.NATSProcesses(t, binary, 3)[0]
	for name, c := range map[string]struct {
		server   string
		replicas int
	}{"one server": {single.URL(), 1}, "three replicas": {cluster.URL(), 3}} {
		t.Run(name, func(t *testing.T) {
			client := connectTo(t, chainConfig(c.server, c.replicas))
			testenv.Eventually(t, "JetStream", func() bool {
				_, err := client.OpenStream(t.Context(), client.config.Stream)
				return err == nil
			})
			acks := make(chan *nats.Msg, 10*events) // what finds no room is dropped
			if _, err := client.nc.ChanSubscribe(client.config.InboxPrefix+".>", acks); err != nil {
				t.Fatal(err)
			}
			chain, stop := runChain(t, client, window.InTransit{}, indifferent{})
			for i := range uint64(events) {
				e := sample()
				e.ID = fmt.Appendf(nil, "event_%d", i)
				if err := chain.Publish(t.Context(), i, e); err != nil {
					t.Fatal(err)
				}
			}
			if err := chain.Drain(t.Context()); err != nil {
				t.Fatal(err)
			}
			nameless, subjects := 0, map[string]bool{}
			for got := 0; got < events; {
				subject := (<-acks).Subject
				to, ok := parseReply(chain.inbox, subject)
				if !ok {
					continue // of another request
				}
				got++
				subjects[subject] = true
				if !to.Named {
					nameless++
				}
			}
			alone := len(subjects) // events with a subject of their own
			if nameless > 0 {
				alone--
			}
			if alone != events-nameless || alone == 0 || c.replicas > 1 && nameless > 0 || c.replicas == 1 && nameless < events/2 {
				t.Errorf("acks came on %d subjects, %d of them on that of all", len(subjects), nameless)
			}
			if err := stop(); !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
		})
	}
}

// settled notes what becomes of the events.
type settled struct {
	indifferent
	mu               sync.Mutex
	stored, rejected []uint64
	foreign          atomic.Int64 // messages
}

func (s *settled) Accounted(uint64) {}

func (s *settled) Others(context.Context, window.Others) error { return nil }
func (s *settled) Claimed(ctx context.Context, look func(context.Context) error) error {
	return look(ctx)
}

func (s *settled) Foreign(_ context.Context, messages int) error {
	s.foreign.Add(int64(messages))
	return nil
}

func (s *settled) Stored(e window.Stored) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stored = append(s.stored, e.Index)
}

func (s *settled) Rejected(_ context.Context, index uint64, _ *event.Event, _ string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rejected = append(s.rejected, index)
	return nil
}

// What the stream refuses for good is left behind, and nothing else is: the answers
// name no event at first.
func TestTheRefusedEventIsFound(t *testing.T) {
	t.Parallel()
	server := testenv.NATS(t, testenv.NATSOptions{})
	client := connectTo(t, chainConfig(server.URL(), 1))
	outcomes := &settled{}
	chain, stop := runChain(t, client, window.InTransit{}, outcomes)

	// The limit is lowered behind the chain's back, so that the server finds them.
	js := admin(t, server)
	info, err := js.Stream(t.Context(), owner.Name)
	if err != nil {
		t.Fatal(err)
	}
	config := info.CachedInfo().Config
	config.MaxMsgSize = 2000
	if _, err := js.UpdateStream(t.Context(), config); err != nil {
		t.Fatal(err)
	}
	tooLarge := []uint64{7, 8, 31}
	var want []uint64
	for i := range uint64(50) {
		e := sample()
		e.ID = fmt.Appendf(nil, "event_%d", i)
		if slices.Contains(tooLarge, i) {
			e.Payload = fmt.Appendf(nil, `"%03000d"`, i)
		} else {
			want = append(want, i)
		}
		var rejection *message.RejectedError
		err := chain.Publish(t.Context(), i, e)
		if errors.As(err, &rejection) { // the chain knows the limit by now
			if err := outcomes.Rejected(t.Context(), i, e, ""); err != nil {
				t.Fatal(err)
			}
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if err := chain.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := stop(); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	if !slices.Equal(outcomes.stored, want) || !slices.Equal(outcomes.rejected, tooLarge) {
		t.Errorf("stored %v, rejected %v; want %v and %v", outcomes.stored, outcomes.rejected, want, tooLarge)
	}
	for i, index := range want {
		if id, err := client.MessageID(t.Context(), owner.Name, uint64(i+1)); err != nil || id != fmt.Sprint("event_", index) {
			t.Errorf("message %d is %s, want event %d (%v)", i+1, id, index, err)
		}
	}
}

// A stream that is changed under a running chain into one that keeps nothing, and
// acknowledges all the same, ends it.
func TestStreamMadeUnfit(t *testing.T) {
	t.Parallel()
	server := testenv.NATS(t, testenv.NATSOptions{})
	client := connectTo(t, chainConfig(server.URL(), 1))
	stream, err := client.OpenStream(t.Context(), client.config.Stream)
	if err != nil {
		t.Fatal(err)
	}
	chain := client.NewChain(Origin{Stream: stream, Message: client.config.Message, LookEvery: 10 * time.Millisecond}, indifferent{}, blindInspector{})
	ended := make(chan error, 1)
	go func() { ended <- chain.Run(t.Context()) }()
	if err := chain.Publish(t.Context(), 0, sample()); err != nil {
		t.Fatal(err)
	}
	if err := chain.Drain(t.Context()); err != nil {
		t.Fatal(err)
	}
	js := admin(t, server)
	s, err := js.Stream(t.Context(), owner.Name)
	if err != nil {
		t.Fatal(err)
	}
	config := s.CachedInfo().Config
	config.Retention = jetstream.InterestPolicy
	if _, err := js.UpdateStream(t.Context(), config); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; !errors.Is(err, ErrStream) {
		t.Errorf("the chain ended with %v", err)
	}
}

// A stream of the same name in another JetStream domain takes the same messages, by way
// of a leaf node. Its answers are not the stream's.
func TestAnswersOfAnotherDomain(t *testing.T) {
	t.Parallel()
	port := testenv.FreePort(t)
	hub := testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) {
		o.ServerName, o.JetStreamDomain = "hub", "hub"
		o.LeafNode.Host, o.LeafNode.Port = "127.0.0.1", port
	}})
	leaf := testenv.NATS(t, testenv.NATSOptions{Edit: func(o *server.Options) {
		o.ServerName, o.JetStreamDomain = "leaf", "leaf"
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats", Host: fmt.Sprintf("127.0.0.1:%d", port)}}}}
	}})
	other := connectTo(t, chainConfig(hub.URL(), 1))
	elsewhere, err := other.OpenStream(t.Context(), other.config.Stream)
	if err != nil {
		t.Fatal(err)
	}
	client := connectTo(t, chainConfig(leaf.URL(), 1))
	stream, err := client.OpenStream(t.Context(), client.config.Stream)
	if err != nil {
		t.Fatal(err)
	}
	testenv.Eventually(t, "the hub's stream to take what is published at the leaf", func() bool {
		answer, err := client.nc.Request("events.order.placed", nil, time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if elsewhere, err = other.OpenStream(t.Context(), other.config.Stream); err != nil {
			t.Fatal(err)
		}
		return strings.Contains(string(answer.Data), "EVENTS") && elsewhere.Last > 0
	})
	// Both end at the same sequence, so that each takes the next event.
	if err := admin(t, leaf).DeleteStream(t.Context(), owner.Name); err != nil {
		t.Fatal(err)
	}
	stream.Last = elsewhere.Last
	chain := client.NewChain(Origin{Stream: stream, Message: client.config.Message, LookEvery: time.Minute}, indifferent{}, blindInspector{})
	ended := make(chan error, 1)
	go func() { ended <- chain.Run(t.Context()) }()
	if err := chain.Publish(t.Context(), 0, sample()); err != nil {
		t.Fatal(err)
	}
	chain.Flush()
	if err := <-ended; !errors.Is(err, ErrNoStream) || chain.Done() != 0 {
		t.Errorf("the chain ended with %v, and has settled %d events", err, chain.Done())
	}
	if elsewhere, err = other.OpenStream(t.Context(), other.config.Stream); err != nil || elsewhere.Last != stream.Last+1 {
		t.Errorf("the other stream has not taken the event: %+v, %v", elsewhere, err)
	}
}
