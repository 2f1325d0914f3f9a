package simulation

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink"
)

// streamRig is a stream on real servers next to its model.
//
// What becomes of a message whose connection is cut, or whose server dies, is open until something shows it. So the
// model is in several states at once, and each answer of the real server leaves those that agree with it. If none
// does, the model doesn't allow what has happened.
type streamRig struct {
	*testing.T
	*rand.Rand
	nodes    []*testenv.NATSProcess
	reader   *sink.Client       // reads the stream's state and its messages as the relay does
	conn     *nats.Conn         // publishes
	inbox    string             // prefix of the subjects on which publishes are answered
	answers  *nats.Subscription // to these
	stream   jetstream.Stream   // over conn; deletes messages
	consumer jetstream.Consumer // over conn; takes messages out of the stream
	sent     int                // messages so far, for their ids
	forgets  bool               // the server can forget that messages are gone, when it is killed
	states   []*streamState     // all that the model can be in
	done     map[string]int     // how often each operation was performed
}

// publication is a message to be published.
type publication struct {
	id    string
	after uint64 // the last sequence that is expected
	large bool   // too large for the stream
	other string // a subject that no relay uses; then no last sequence is expected. Empty: it has one of the events'
}

// answer is what the server says to a publication.
type answer struct {
	sequence uint64
	code     int
}

// streams are the kinds of streams that are compared.
var streams = []struct {
	name, version string // of nats-server; empty: that of go.mod
	servers       int
}{{"oldest", testenv.OldestNATS, 1}, {"oldest with replicas", testenv.OldestNATS, 3}, {"newest", "", 1}, {"newest with replicas", "", 3}}

// Whatever nats-server does with random operations is what the model of a stream allows. SIMULATE_SEED repeats the
// operations, and SIMULATE_OPERATIONS says how many there are.
func TestStreamModel(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	seed, operations := testenv.Number(t, "SIMULATE_SEED", uint64(1)), testenv.Number(t, "SIMULATE_OPERATIONS", uint64(60))
	t.Logf("SIMULATE_SEED=%d repeats these operations", seed)
	for _, s := range streams {
		if !slices.Contains(testenv.NATSVersions(), s.version) {
			continue
		}
		binary := testenv.NATSBinary(t, s.version)
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			r := newStreamRig(t, binary, s.servers, seed)
			r.forgets = s.version == testenv.OldestNATS && s.servers == 1
			for n := range operations {
				if r.step(); n%60 == 30 {
					r.restart()
				}
			}
			r.readTail(0)
			t.Logf("%v; the stream ends at %d", r.done, r.last())
		})
	}
}

// streamConfig is what the relay has to know of the stream.
var streamConfig = sink.StreamConfig{Name: streamName, Subjects: "events.*"}

func newStreamRig(t *testing.T, binary string, servers int, seed uint64) *streamRig {
	config := ""
	if servers > 1 {
		config = testenv.NoRoutePool
	}
	r := &streamRig{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), nodes: testenv.ConfiguredNATS(t, binary, servers, config),
		states: []*streamState{newStreamState(servers > 1)}, done: map[string]int{}}
	var urls []string
	for _, node := range r.nodes {
		urls = append(urls, node.URL())
	}
	var err error
	r.reader, err = sink.Connect(t.Context(), sink.Config{Servers: urls, InboxPrefix: "_INBOX_reader", Stream: streamConfig}, slog.New(slog.DiscardHandler))
	r.must(err)
	t.Cleanup(r.reader.Close)
	r.conn, err = nats.Connect(strings.Join(urls, ","), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond), nats.ReconnectBufSize(-1))
	r.must(err)
	t.Cleanup(r.conn.Close)
	r.inbox = r.conn.NewInbox() + "."
	r.answers, err = r.conn.SubscribeSync(r.inbox + "*")
	r.must(err)
	js, err := jetstream.New(r.conn)
	r.must(err)
	r.createStream(js)
	r.awaitReady()
	return r
}

// createStream creates the stream with its consumer. A cluster of nats-server 2.10 that has just started may not take one until
// another of its servers leads, so one of them starts again if it takes long.
func (r *streamRig) createStream(js jetstream.JetStream) {
	r.Helper()
	restarts, since := 0, time.Now()
	testenv.Eventually(r, "a stream with a consumer", func() bool {
		ctx, cancel := context.WithTimeout(r.Context(), time.Second) // a cluster without a leader doesn't answer
		defer cancel()
		var err error
		r.stream, err = js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: streamName, Subjects: []string{"events.*", "audit.*"},
			Retention: jetstream.WorkQueuePolicy, Replicas: len(r.nodes), MaxMsgSize: 1000})
		if err == nil {
			r.consumer, err = r.stream.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: "worker"})
		}
		if err != nil && len(r.nodes) > 1 && time.Since(since) > 20*time.Second {
			node := r.nodes[restarts%len(r.nodes)]
			node.Kill()
			node.Start()
			restarts, since = restarts+1, time.Now()
		}
		return err == nil
	})
}

func (r *streamRig) must(err error) {
	if err != nil {
		r.Helper()
		r.Fatal(err)
	}
}

// awaitReady waits until the stream and its consumer answer.
func (r *streamRig) awaitReady() {
	r.Helper()
	testenv.Eventually(r, "the stream to answer", func() bool {
		refused := &nats.Msg{Subject: "events.ready", Header: nats.Header{"Nats-Expected-Last-Sequence": {"4611686018427387904"}}}
		answer, err := r.conn.RequestMsg(refused, time.Second)
		if err != nil || !strings.Contains(string(answer.Data), "wrong last sequence") || r.reader.TryInfo(r.Context(), streamName) != nil {
			return false
		}
		_, err = r.consumer.Info(r.Context())
		return err == nil
	})
}

// last returns where the stream ends, by one of the model's states.
func (r *streamRig) last() uint64 { return r.states[0].stream.last() }

// operation is something that can be done to a real server and its model.
type operation struct {
	name    string
	share   int // of all operations
	perform func()
}

// pick returns a random operation.
func pick(random *rand.Rand, operations []operation) operation {
	var all []operation
	for _, o := range operations {
		all = append(all, slices.Repeat([]operation{o}, o.share)...)
	}
	return all[random.IntN(len(all))]
}

// step performs a random operation.
func (r *streamRig) step() {
	o := pick(r.Rand, []operation{
		{"publish", 8, r.publish}, {"publish and cut", 2, r.publishAndCut}, {"look", 2, r.look},
		{"read the tail", 3, func() { r.readTail(r.Uint64N(r.last() + 1)) }},
		{"delete", 1, r.deleteOne}, {"purge", 1, r.purge}, {"consume", 2, r.consume},
	})
	r.done[o.name]++
	o.perform()
}

// observe keeps those of the model's states that agree with what the real server has shown. Messages from
// connections that were cut may have landed before.
func (r *streamRig) observe(agrees func(*streamState) bool, format string, args ...any) {
	r.Helper()
	var all, agree, refuse []*streamState
	for _, s := range r.states {
		all = append(all, s.landings()...)
	}
	for _, before := range all {
		for _, chance := range chances {
			s := before.clone(chance)
			s.tell(format, args...)
			switch {
			case !agrees(s):
				refuse = append(refuse, s)
			case !slices.ContainsFunc(agree, s.equals):
				agree = append(agree, s)
			}
		}
	}
	if len(agree) == 0 {
		for _, s := range refuse {
			r.Logf("by one of the model's states:\n%s", strings.Join(s.story[max(0, len(s.story)-20):], "\n"))
		}
		r.Fatal("the model does not allow that: " + fmt.Sprintf(format, args...))
	}
	r.states = agree
}

// draw returns random publications. Most of them continue the stream.
func (r *streamRig) draw(most int) (drawn []publication) {
	next := r.last()
	for range 1 + r.IntN(most) {
		r.sent++
		p := publication{id: fmt.Sprint("e", r.sent), after: next}
		switch r.IntN(20) {
		case 0:
			p.after = r.Uint64N(next + 1)
		case 1:
			p.after += 1 + r.Uint64N(3)
		case 2:
			p.large = true
		case 3:
			p.other = "audit.login"
		case 4:
			next++ // as if one was lost on its way
		}
		if drawn = append(drawn, p); !p.large && p.after == next {
			next++
		}
	}
	return drawn
}

// message builds the message of a publication.
func (p publication) message(reply string) *nats.Msg {
	m := nats.NewMsg("events.created")
	m.Reply = reply
	m.Header.Set("Nats-Msg-Id", p.id)
	if p.other != "" {
		m.Subject = p.other
		return m
	}
	m.Header.Set("Outbox-Position", "0/0")
	m.Header.Set("Nats-Expected-Last-Sequence", strconv.FormatUint(p.after, 10))
	if p.large {
		m.Data = make([]byte, 2000)
	}
	return m
}

// publish has several messages in flight over one connection, and awaits their answers.
func (r *streamRig) publish() {
	sent := r.draw(8)
	for _, p := range sent {
		r.must(r.conn.PublishMsg(p.message(r.inbox + p.id)))
	}
	came, answers := r.await(sent)
	for i, p := range sent {
		got, answered := answers[p.id]
		if !answered {
			r.lose(sent[i : i+1])
			continue
		}
		r.observe(func(s *streamState) bool { return s.take(p) == got }, "%s%s behind %d is answered with %+v", p.id, p.other, p.after, got)
		for _, earlier := range sent[:i] {
			if slices.Index(came, p.id) < slices.Index(came, earlier.id) && !r.states[0].mayOvertake(got) {
				r.Fatalf("%s is answered with %+v before %s", p.id, got, earlier.id)
			}
		}
	}
}

// await awaits answers. It also returns the ids in the order in which the answers came. Some may be lost while the
// stream gets another leader.
func (r *streamRig) await(sent []publication) (came []string, answers map[string]answer) {
	answers = map[string]answer{}
	for len(came) < len(sent) {
		reply, err := r.answers.NextMsg(10 * time.Second)
		if errors.Is(err, nats.ErrTimeout) && len(r.nodes) > 1 {
			break
		}
		r.must(err)
		id := strings.TrimPrefix(reply.Subject, r.inbox)
		if slices.ContainsFunc(sent, func(p publication) bool { return p.id == id }) { // otherwise it comes too late
			came, answers[id] = append(came, id), r.parse(reply)
		}
	}
	return came, answers
}

// lose tells the model that messages of one connection may land at any time, or never.
func (r *streamRig) lose(sent []publication) {
	for _, s := range r.states {
		s.tell("%d messages from %s on behind %d get no answer", len(sent), sent[0].id, sent[0].after)
		s.late = append(s.late, sent)
	}
}

func (r *streamRig) parse(reply *nats.Msg) answer {
	var a struct {
		Error    jetstream.APIError `json:"error"`
		Sequence uint64             `json:"seq"`
	}
	if err := json.Unmarshal(reply.Data, &a); err != nil {
		r.Fatalf("answer %q with headers %v: %v", reply.Data, reply.Header, err)
	}
	return answer{a.Sequence, int(a.Error.ErrorCode)}
}

// abrupt dials connections that lose what is under way when they are closed.
type abrupt struct{}

func (abrupt) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	if err == nil {
		err = conn.(*net.TCPConn).SetLinger(0)
	}
	return conn, err
}

// publishAndCut publishes on a connection that is cut right behind that. Nobody knows what is stored.
func (r *streamRig) publishAndCut() {
	options := []nats.Option{nats.NoReconnect()}
	if r.IntN(2) == 0 {
		options = append(options, nats.SetCustomDialer(abrupt{}))
	}
	conn, err := nats.Connect(r.nodes[r.IntN(len(r.nodes))].URL(), options...)
	r.must(err)
	sent := r.draw(3)
	for i := range sent {
		sent[i].other = "" // what expects no last sequence could land at any time, and the states would never end
		r.must(conn.PublishMsg(sent[i].message("")))
	}
	conn.Close()
	r.lose(sent)
}

// open asks the stream's leader for its state, as the relay does.
func (r *streamRig) open() (s sink.Stream) {
	r.Helper()
	testenv.Eventually(r, "the stream's state", func() (ok bool) {
		var err error
		s, err = r.reader.OpenStream(r.Context(), streamConfig)
		// With replicas, the leader refuses messages for one that it has only proposed, and that its state shows a moment later.
		hasReached := func(state *streamState) bool { return s.Last >= state.stream.last() }
		return err == nil && (len(r.nodes) == 1 || len(r.states) == 0 || slices.ContainsFunc(r.states, hasReached))
	})
	return s
}

func (r *streamRig) look() {
	got := r.open()
	r.observe(func(s *streamState) bool {
		first := slices.IndexFunc(s.stream.messages, func(m message) bool { return !m.gone })
		if first < 0 {
			first = len(s.stream.messages)
		}
		return got.Last == s.stream.last() && max(got.First, 1) == uint64(first+1)
	}, "the stream begins at %d and ends at %d", got.First, got.Last)
}

// readTail reads the messages behind a sequence, as the relay does.
func (r *streamRig) readTail(after uint64) {
	stream := r.open()
	after = min(after, stream.Last)
	tail, err := r.reader.Tail(r.Context(), stream, after, int(stream.Last-after))
	r.must(err)
	r.observe(func(s *streamState) bool {
		if stream.Last != s.stream.last() {
			return false
		}
		want := s.tail(after, stream.Last)
		for i := range min(len(want), len(tail)) {
			// The model knows neither payloads, nor the server's clock, nor why a message is gone.
			want[i].Payload, want[i].StoredAt, want[i].Deleted = tail[i].Payload, tail[i].StoredAt, tail[i].Deleted && want[i].Gone
			if want[i] != tail[i] {
				s.tell("it has %+v, and the model %+v", tail[i], want[i])
				return false
			}
		}
		return len(want) == len(tail)
	}, "the messages from %d to %d are read", after+1, stream.Last)
}

// identify reads what the stream has if that isn't clear, before messages go of which nobody could tell afterwards
// what they were.
func (r *streamRig) identify() {
	if len(r.states) > 1 {
		r.readTail(0)
	}
}

// awaitGone repeats what removes a message until it is gone.
func (r *streamRig) awaitGone(sequence uint64, remove func()) {
	r.Helper()
	testenv.Eventually(r, "a message to be gone", func() bool {
		remove()
		_, err := r.reader.MessageID(r.Context(), streamName, sequence)
		return sink.Gone(err)
	})
}

func (r *streamRig) deleteOne() {
	r.identify()
	sequence := 1 + r.Uint64N(r.last()+1)
	r.awaitGone(sequence, func() { _ = r.stream.DeleteMsg(r.Context(), sequence) }) // an error where there is none, but not always
	r.observe(func(s *streamState) bool { return s.remove(sequence) || true }, "message %d is deleted", sequence)
}

func (r *streamRig) purge() {
	r.identify()
	// A purge during publishes can set back the sequence that a single server of 2.10 expects: see window.Ack.isBehind.
	mayLand := slices.ContainsFunc(r.states, func(s *streamState) bool {
		return slices.ContainsFunc(s.landings(), func(later *streamState) bool { return later.stream.last() > s.stream.last() })
	})
	if r.last() == 0 || r.forgets && mayLand {
		return
	}
	end := 2 + r.Uint64N(r.last()) // with 1 nats-server 2.10 purges everything
	testenv.Eventually(r, "a purge", func() bool { return r.stream.Purge(r.Context(), jetstream.WithPurgeSequence(end)) == nil })
	r.observe(func(s *streamState) bool {
		for before := range end {
			s.remove(before)
		}
		return true
	}, "everything before %d is purged", end)
}

// consume takes messages out of the stream, from the first one on.
func (r *streamRig) consume() {
	r.identify()
	batch, err := r.consumer.FetchNoWait(1 + r.IntN(5)) // none while the consumer has no leader
	r.must(err)
	for m := range batch.Messages() {
		meta, err := m.Metadata()
		r.must(err)
		sequence, id := meta.Sequence.Stream, m.Headers().Get("Nats-Msg-Id")
		r.awaitGone(sequence, func() { _, _ = r.conn.Request(m.Reply(), []byte("+ACK"), time.Second) })
		r.observe(func(s *streamState) bool {
			was := sequence <= s.stream.last() && s.stream.messages[sequence-1].id == id
			return !s.remove(sequence) || was // a consumer on another server learns late that a message is gone
		}, "message %d is consumed: %s", sequence, id)
	}
}

// restart ends a server, with messages on the way, and starts it again.
func (r *streamRig) restart() {
	node := r.nodes[r.IntN(len(r.nodes))]
	r.publishAndCut()
	end, how := node.Kill, "killed"
	if r.IntN(2) == 0 {
		end, how = node.Terminate, "terminated"
	}
	end()
	r.observe(func(*streamState) bool { return true }, "the server at %s is %s", node.URL(), how)
	node.Start()
	r.awaitReady()
	if r.forgets {
		r.findReturned()
	}
	r.done["restart"]++
}

// findReturned finds messages that are there again although they were purged or consumed: nats-server 2.10 can forget
// that when it is killed.
func (r *streamRig) findReturned() {
	for sequence := r.open().First; sequence <= r.last(); sequence++ {
		if sequence == 0 || !r.states[0].stream.messages[sequence-1].gone {
			continue
		}
		id, err := r.reader.MessageID(r.Context(), streamName, sequence)
		if sink.Gone(err) {
			continue
		}
		r.must(err)
		r.done["message returned"]++
		r.observe(func(s *streamState) bool {
			s.stream.messages[sequence-1].gone = false
			return s.stream.messages[sequence-1].id == id
		}, "message %d is there again: %s", sequence, id)
	}
}
