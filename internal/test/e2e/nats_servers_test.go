package e2e

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// requestEditor is a proxy that replaces a text in what clients send to NATS.
type requestEditor struct {
	editLine atomic.Pointer[func(string) string]
}

// editNATSRequests leads the connections of b's relays and commands through a requestEditor.
func (b *bundle) editNATSRequests() *requestEditor {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	b.must(err)
	b.Cleanup(func() { _ = listener.Close() })
	editor := &requestEditor{}
	editor.replace()
	target := strings.TrimPrefix(b.env["OUTBOX_NATS_URL"], "nats://")
	b.env["OUTBOX_NATS_URL"] = "nats://" + listener.Addr().String()
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go editor.serve(client, target)
		}
	}()
	return editor
}

// replace takes pairs of an old and a new text.
func (e *requestEditor) replace(pairs ...string) {
	e.editLine.Store(new(strings.NewReplacer(pairs...).Replace))
}

func (e *requestEditor) serve(client net.Conn, target string) {
	defer client.Close()
	upstream, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	go func() {
		defer upstream.Close()
		for lines := bufio.NewReader(client); ; {
			line, err := lines.ReadString('\n')
			if err != nil {
				return
			}
			_, _ = io.WriteString(upstream, (*e.editLine.Load())(line))
		}
	}()
	_, _ = io.Copy(client, upstream)
}

func TestStreamNotFoundIsAskedAgain(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupFresh(t)
	b.serveMetrics()
	link := b.editNATSRequests()
	r := b.streaming(noWindow)
	ids := b.insert(3)
	b.requireRecorded(ids)
	link.replace("STREAM.INFO.EVENTS", "STREAM.INFO.ABSENT")
	b.nats.Restart()
	ids = append(ids, b.insert(3)...)
	r.WaitLog("leave the stream alone")
	b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusServiceUnavailable, "does not exist")
	status := b.runToEnd(0, "status")
	link.replace()
	b.requireStream(ids)
	if strings.Contains(r.Logs()+status, "adopt") {
		t.Error("the relay advises giving up an intact stream")
	}
}

// A server answers a request for message 0 with a code that the relay doesn't know.
func TestUnknownCodeIsAskedAgainOnANewConnection(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	link := b.editNATSRequests()
	r := b.streaming(noWindow)
	ids := b.insert(3)
	b.requireRecorded(ids)
	link.replace(`{"seq":3}`, `{"seq":0}`)
	b.exec(`select pg_terminate_backend(active_pid) from pg_replication_slots where slot_name = $1`, b.slot())
	r.WaitLog("to try another server")
	link.replace()
	b.requireStream(append(ids, b.insert(3)...))
}

// setupReplicated has a stream on three servers, all of which the relay knows.
func setupReplicated(t *testing.T, mode string) (*bundle, []*testenv.NATSProcess) {
	b, nodes := setupCluster(t)
	requireLeaves(t, b.streaming()) // it creates the stream as soon as the cluster is ready
	delete(b.env, "OUTBOX_STREAM_REPLICAS")
	b.env = b.with("STREAM_MODE="+mode, "NATS_URL="+nodes[0].URL()+","+nodes[1].URL()+","+nodes[2].URL())
	b.env = b.with("NATS_USER=", "NATS_PASSWORD=") // a server that is cut off reloads its settings, and drops unknown users
	return b, nodes
}

// cutOffServerOf cuts off the server that the relay has connected to last, and connects the test to another.
func (b *bundle) cutOffServerOf(r *testenv.Relay, nodes []*testenv.NATSProcess) {
	b.Helper()
	logs := r.Logs()
	line, _, _ := strings.Cut(logs[strings.LastIndex(logs, "connected to NATS"):], "\n")
	i := slices.IndexFunc(nodes, func(node *testenv.NATSProcess) bool { return strings.Contains(line, node.Addr()) })
	urls := b.env["OUTBOX_NATS_URL"]
	b.dialProcess(nodes[(i+1)%len(nodes)])
	b.env["OUTBOX_NATS_URL"] = urls
	nodes[i].CutOff()
}

func TestIsolatedServerIsLeft(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "own")
	runInBothModes(t, func(t *testing.T, mode string) {
		b, nodes := setupReplicated(t, mode)
		r := b.streaming()
		worker := b.createConsumer(jetstream.ConsumerConfig{Durable: "worker"})
		b.requireStatus("published", b.insert(3))
		b.ackNext(worker, 3)

		_, err := b.js.Conn().RequestWithContext(t.Context(), "$JS.API.STREAM.LEADER.STEPDOWN.EVENTS", nil)
		b.must(err)
		b.requireStatus("published", b.insert(3))
		if strings.Contains(r.Logs(), "to try another server") {
			t.Fatal("the relay has left its server because of an election")
		}

		b.cutOffServerOf(r, nodes)
		b.requireStatus("published", b.insert(3))
		requireWords(t, r.Logs(), "to try another server")
		for range 6 { // each picks a server at random
			b.serveMetrics()
			spare := b.start()
			b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusOK, "standby")
			b.requireNoProblem("not_checked")
			requireLeaves(t, spare)
			if strings.Contains(spare.Logs(), "not ready to take over") {
				t.Fatal("a spare has believed the server that is cut off")
			}
		}
		b.requireCount(9, 9)
		b.requireNoProblem("stream_gap", "consumer_ahead", "parked")
	})
}

// The relay has one URL, and the server that is cut off stops advertising the others.
func TestIsolatedServerIsLeftByAUserWhoCanOnlyPublish(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	nodes := testenv.ConfiguredNATS(t, testenv.NATSBinary(t, ""), 3, `cluster: {no_advertise: false}
		no_auth_user: admin
		authorization: {users: [{user: admin, password: admin}, {user: writer, password: writer, permissions: {publish: "events.>"}}]}`)
	b.dialProcess(nodes[0])
	b.createStreamWithMessage(jetstream.StreamConfig{Replicas: 3})
	b.useAnyStream()
	r := b.streaming("NATS_USER=writer", "NATS_PASSWORD=writer")
	b.requireStatus("published", b.insert(3))
	b.cutOffServerOf(r, nodes)
	b.requireStatus("published", b.insert(3))
	requireWords(t, r.Logs(), "to try another server")
}

// Each relay is watched until it reports that events are late, which takes longer than it would wait for a leader.
func TestServerIsKeptIfItIsNotAtFault(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "own full")
	testenv.OneVersion(t)
	t.Parallel()
	fill := func(b *bundle) {
		b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.>"}, MaxMsgs: 1, Discard: jetstream.DiscardNew})
	}
	denyAll := func(b *bundle) {
		b.nats.Reload(func(o *server.Options) {
			for _, user := range o.Users {
				user.Permissions = &server.Permissions{Publish: &server.SubjectPermission{Deny: []string{">"}}}
			}
		})
	}
	var cases sync.WaitGroup // they mostly wait
	defer cases.Wait()
	for name, block := range map[string]func(*bundle){
		"own full": fill, "any full": fill, "own denied": denyAll, "any denied": denyAll,
		"any without a stream": func(b *bundle) { b.must(b.js.DeleteStream(b.Context(), "EVENTS")) },
	} {
		cases.Go(func() {
			t.Run(name, func(t *testing.T) {
				b := setupFresh(t)
				b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.>"}})
				r := b.streaming("STREAM_MODE=" + strings.Fields(name)[0])
				b.requireStatus("published", b.insert(1))
				block(b)
				b.insert(1)
				r.WaitLog("more than 30 s late")
				if strings.Contains(r.Logs(), "connection to NATS lost") {
					t.Error("the relay has left its server")
				}
			})
		})
	}
}
