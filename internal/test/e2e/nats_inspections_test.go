package e2e

import (
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/streamview"
)

// diagnosticRequest is a request that a start or reconnect makes only to diagnose.
type diagnosticRequest struct {
	modes string
	// line matches the request's line in the protocol, after "PUB $JS.API.".
	line string
	// isNeededAtStart says that a start also needs this request for matching. So the test lets it fail only after the sender has subscribed.
	isNeededAtStart bool
	// needsHole says that the request is made only if the stream's last message is missing.
	needsHole bool
	// logs is how the log says that the check wasn't made.
	logs string
}

// The reply subjects of inspections have two tokens, and those of the client library three. The line ends with the body's size.
var diagnosticRequests = map[string]diagnosticRequest{
	"consumers":       {modes: "own any", line: `CONSUMER\.LIST\.`, logs: "without comparing the consumers"},
	"state":           {modes: "own", line: `STREAM\.INFO\.EVENTS \w+\.\w+ `, needsHole: true, logs: "without comparing the consumers"},
	"last message":    {modes: "own", line: `STREAM\.MSG\.GET\.`, isNeededAtStart: true, needsHole: true, logs: "without checking the stream's last"},
	"search for hole": {modes: "own", line: `STREAM\.MSG\.GET\.\S+ \S+ [2-9]\d`, needsHole: true, logs: "perhaps with earlier ones"},
	"idle stream":     {modes: "any", line: `STREAM\.INFO\.IDLE`},
}

// otherRequests are those that publishing depends on, and the periodic survey's request for the account.
var otherRequests = regexp.MustCompile(`^PUB \$JS\.API\.(STREAM\.NAMES|STREAM\.INFO\.EVENTS|INFO) `)

func TestEventsFlowWhileADiagnosticRequestFails(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "consumers fails with own")
	testenv.OneVersion(t)
	t.Parallel()
	for name, request := range diagnosticRequests {
		for mode := range strings.FieldsSeq(request.modes) {
			for _, fate := range []string{"hangs", "fails", "denied"} {
				t.Run(name+" "+fate+" with "+mode, func(t *testing.T) {
					t.Parallel()
					testFailingRequest(t, request, mode, fate)
				})
			}
		}
	}
}

func testFailingRequest(t *testing.T, request diagnosticRequest, mode, fate string) {
	b := setupFailingSubjects(t, mode)
	proxy := testenv.NewProxy(t, strings.TrimPrefix(b.nats.URL(), "nats://"))
	b.env["OUTBOX_NATS_URL"] = "nats://" + proxy.Addr()
	link := b.editNATSRequests()
	publish := func() {
		b.requireStatus("published", b.insert(2))
		if request.needsHole {
			b.must(b.stream().DeleteMsg(t.Context(), b.last()))
		}
	}
	requireFlow := func(r *testenv.Relay, diverted *atomic.Int64) {
		publish()
		testenv.Eventually(t, "the request", func() bool { return diverted.Load() > 0 })
		r.WaitLog(request.logs)
		requireNotLogged(t, r, "session ended")
		requireLeaves(t, r)
	}
	r := b.streaming()
	if mode == "any" {
		b.requireStatus("published", b.insertOf("idle"))
	}
	publish()
	worker, err := b.js.Consumer(t.Context(), "EVENTS", "worker")
	b.must(err)
	b.ackNext(worker, 1)
	diverted := link.divert(t, request, fate)
	proxy.Cut()
	// No event may be sent into the cut connection. Before resending it, the relay would test the link with a request that
	// publishing depends on, and that looks the same as the request "state".
	r.WaitLog("connected to NATS again")
	requireFlow(r, diverted)

	diverted = link.divert(t, request, fate)
	requireFlow(b.streaming(), diverted)
	if b.last() != 6 {
		t.Errorf("the stream ends at %d, want 6", b.last())
	}
}

// setupFailingSubjects has a NATS on which requests to "hangs.>" get no answer, those to "fails.>" get an error, and others are denied.
func setupFailingSubjects(t *testing.T, mode string) *bundle {
	user := testenv.RelayUser(t)
	user.Permissions.Publish.Allow = append(user.Permissions.Publish.Allow, "hangs.>", "fails.>")
	b := setupFreshOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: func(o *server.Options) {
		o.Users = []*server.User{user, {Username: "test"}}
		o.NoAuthUser = "test"
	}})
	b.env["OUTBOX_STREAM_MODE"] = mode
	if mode == "any" {
		b.useAnyStream(jetstream.StreamConfig{Subjects: []string{"events.order.*"}}, jetstream.StreamConfig{Name: "IDLE", Subjects: []string{"events.idle.*"}})
	} else {
		b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}})
	}
	b.declareWorker("EVENTS", "")
	_, err := b.nc.Subscribe("hangs.>", func(*nats.Msg) {})
	b.must(err)
	_, err = b.nc.Subscribe("fails.>", func(m *nats.Msg) {
		_ = m.Respond([]byte(`{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`))
	})
	b.must(err)
	b.must(b.nc.Flush())
	return b
}

// divert puts a token before the subject of each such request, and counts them. It fails the test for a request that no list has.
func (e *requestEditor) divert(t *testing.T, request diagnosticRequest, token string) *atomic.Int64 {
	const api = `^PUB \$JS\.API\.`
	var lines []string
	for _, known := range diagnosticRequests {
		lines = append(lines, known.line)
	}
	diagnostic := regexp.MustCompile(api + "(" + strings.Join(lines, "|") + ")")
	chosen := regexp.MustCompile(api + request.line)
	var diverted atomic.Int64
	var hasSender atomic.Bool
	e.editLine.Store(new(func(line string) string {
		switch {
		case strings.HasPrefix(line, "SUB ") && strings.Contains(line, ".> "):
			hasSender.Store(true)
		case chosen.MatchString(line) && (hasSender.Load() || !request.isNeededAtStart):
			diverted.Add(1)
			return strings.Replace(line, " ", " "+token+".", 1)
		case strings.HasPrefix(line, "PUB $JS.") && !diagnostic.MatchString(line) && !otherRequests.MatchString(line):
			t.Errorf("add this to diagnosticRequests or otherRequests: %s", line)
		}
		return line
	}))
	return &diverted
}

// Each event waits for the one before it, so no event asks for the second stream until the first has been inspected.
func TestStreamsAreInspectedSideBySide(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFailingSubjects(t, "any")
	b.declareWorker("IDLE", "")
	link := b.editNATSRequests()
	r := b.streaming()
	b.requireStatus("published", append(b.insertOf("idle"), b.insert(1)...))
	requireLeaves(t, r)

	seen := make(chan *nats.Msg, 100)
	for _, subject := range []string{"hangs.>", "events.>"} {
		_, err := b.nc.ChanSubscribe(subject, seen)
		b.must(err)
	}
	b.must(b.nc.Flush())
	link.divert(t, diagnosticRequests["consumers"], "hangs")
	ids := b.insert(1)
	b.streaming()
	b.requireStatus("published", ids)
	var before string
	for m := <-seen; !strings.HasPrefix(m.Subject, "events."); m = <-seen {
		before += m.Subject + " "
	}
	requireWords(t, before, "LIST.EVENTS", "LIST.IDLE")
}

// Neither an unreadable message nor a locked checkpoint holds events up, and the finding is recorded once that is over, even after a crash.
func TestHoleIsFoundAndRecordedBesidePublishing(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFailingSubjects(t, "own")
	link := b.editNATSRequests()
	r := b.streaming()
	b.requireRecorded(b.insert(3))
	requireLeaves(t, r)
	b.must(b.stream().DeleteMsg(t.Context(), 3))
	link.divert(t, diagnosticRequests["last message"], "fails")
	r = b.streaming()
	b.requireRecorded(b.insert(1))
	r.Kill()
	link.replace()
	r = b.streaming()
	r.WaitLog("message 3, which is now lost")

	b.must(b.stream().DeleteMsg(t.Context(), 4))
	b.forgetRecent()
	release := b.holdRecording()
	b.nats.Restart()
	b.insert(1)
	b.awaitMessages(r, 5)
	release()
	r.WaitLog("message 4, which is now lost")
}

// The answer with a large message exceeds max_payload, and cuts the leaf node's link. The stream allows no other way to read it.
func TestUnreadableLastMessageBehindALeafNode(t *testing.T) {
	testenv.CI(t)
	b, _ := setupTopology(t, topologies["leaf with a domain"])
	b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}, MaxMsgsPerSubject: 2, MaxConsumers: 1})
	b.declareWorker("EVENTS", "")
	r := b.streaming("STREAM_MODE=own")
	b.insertOf("first")
	b.insert(3)
	b.requireStatus("published", []string{b.insertRow(`null`, `to_jsonb(repeat('x', 900000))`)})
	b.nats.Stop()
	ids := b.insert(1)
	r.WaitLog("publishing is interrupted")
	b.nats.Restart()
	b.requireStatus("published", ids)
	r.WaitLog("without checking the stream's last")
	b.requireNoProblem("stream_gap", "parked")
}

// The list of consumers never arrives. The log says whether the start has waited for it.
func TestStartWaitsForConsumersOnlyIfTheyCouldSkip(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	stop := func(b *bundle) { requireLeaves(b, b.streaming()) }
	for name, c := range map[string]struct {
		before  func(*bundle)
		isBrief bool
	}{
		"after a stop":    {before: stop, isBrief: true},
		"after a crash":   {before: func(b *bundle) { b.streaming().Kill() }, isBrief: true},
		"the first start": {before: func(*bundle) {}},
		"after a crash with rows": {before: func(b *bundle) {
			b.env = b.with("FOLLOW=rows")
			b.streaming().Kill()
		}},
		"after another publisher": {before: func(b *bundle) {
			stop(b)
			b.publish(nats.Header{})
		}},
		"after adopt": {before: func(b *bundle) {
			stop(b)
			b.runToEnd(0, "adopt", "--start-over", "--yes")
		}},
		"with any": {before: func(b *bundle) {
			b.env = b.with("STREAM_MODE=any")
			stop(b)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			b.makeStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.*.*"}})
			b.declareWorker("EVENTS", "")
			c.before(b)
			b.editNATSRequests().divert(t, diagnosticRequests["consumers"], "hangs")
			_, err := b.nc.SubscribeSync("hangs.>")
			b.must(err)
			r := b.streaming()
			b.requireStatus("published", b.insert(1))
			r.WaitLog(diagnosticRequests["consumers"].logs)
			if strings.Contains(r.Logs(), "the relay doesn't wait") != c.isBrief {
				t.Errorf("the search should be brief: %t\n%s", c.isBrief, r.Logs())
			}
		})
	}
}

func TestLoneLeafServerIsNoCluster(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	configure := newConfigurator(t)
	hub := testenv.NATS(t, testenv.NATSOptions{Edit: configure("hub", hubConfig)})
	b := setupOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: configure("leaf", "jetstream { domain: leaf }\n"+leafConfig)})
	testenv.Eventually(t, "the leaf node", func() bool { return hub.Server().NumLeafNodes() == 1 })
	stream, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "LOCAL"})
	b.must(err)
	if info := stream.CachedInfo(); streamview.IsClustered(info) {
		t.Errorf("the stream counts as clustered: %+v", info.Cluster)
	}
}
