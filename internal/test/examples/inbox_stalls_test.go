package examples

// This file tests what could keep a consumer from advancing.

import (
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// The clients' own pulls mistake the first for a status from the server, and fail at the second. nats.go can't send these as they are.
func checkOddHeaders(l *inboxLab) {
	for i, m := range [][2]string{
		{"ce-id: status\r\nStatus: 404", ""},
		{"ce-id: name\r\nGröße: 1", `{"name": "name"}`},
		{"ce-id: w", `{"name": "w"}`},
		{"ce-id: w ", `{"name": "w-and-space"}`},
	} {
		header := "NATS/1.0\r\n" + m[0] + "\r\n\r\n"
		l.sendRaw(fmt.Sprintf("HPUB events.order.placed %d %d\r\n%s%s\r\n", len(header), len(header)+len(m[1]), header, m[1]))
		testenv.Eventually(l, "the message", func() bool {
			stream, err := l.js.Stream(l.Context(), "EVENTS")
			return err == nil && stream.CachedInfo().State.Msgs == uint64(i+1)
		})
	}
	l.exec(`alter table effects alter payload set not null`)
	l.startRecorder()
	l.requireHandled("name w w-and-space")
	l.requireLetters("status")
}

func (l *inboxLab) sendRaw(command string) {
	l.Helper()
	conn, err := new(net.Dialer).DialContext(l.Context(), "tcp", strings.TrimPrefix(l.nats.URL(), "nats://"))
	l.must(err)
	l.Cleanup(func() { _ = conn.Close() })
	_, err = conn.Write([]byte("CONNECT {\"headers\": true}\r\n" + command))
	l.must(err)
}

func checkLimitsOnPulls(l *inboxLab) {
	_, err := l.js.CreateConsumer(l.Context(), "EVENTS",
		jetstream.ConsumerConfig{Durable: "recorder", MaxRequestBatch: 3, MaxRequestExpires: 300 * time.Millisecond, MaxRequestMaxBytes: 100})
	l.must(err)
	l.sendNumbered(1, 20, 200)
	l.startRecorder()
	l.requireNumberedEffects(20)
}

// A schema tool drops the tables that it doesn't know, and leaves the functions.
func checkDroppedTables(l *inboxLab) {
	for _, tables := range []string{"inbox, dead_letters, inbox_leases, inbox_durables, inbox_subjects, inbox_announcements, inbox_places, inbox_pruning, inbox_failures, inbox_marks", "dead_letters"} {
		p := l.startRecorder()
		// The drop and the consumer's check lock the tables in different orders, so Postgres can end either as a deadlock.
		testenv.Eventually(l, "the drop", func() bool {
			_, err := l.sql.Exec(l.Context(), `drop table `+tables+` cascade`)
			if err != nil && !postgres.HasCode(err, pgerrcode.DeadlockDetected) {
				l.Fatal(err)
			}
			return err == nil
		})
		if p.Wait(patience) == 0 || !strings.Contains(p.Logs(), "inbox.sql") {
			l.Errorf("the consumer doesn't end with the remedy after the drop of %s", tables)
		}
		l.installInbox()
		l.must(l.js.DeleteConsumer(l.Context(), "EVENTS", "recorder"))
	}
}

func checkDomain(l *inboxLab) {
	l.nats.RestartWith(func(o *server.Options) { o.JetStreamDomain = "hub" })
	l.awaitStream()
	l.sendPlaced("1")
	if p := l.launchRecorder("DOMAIN=other"); p.Wait(patience) == 0 || !strings.Contains(p.Logs(), "$JS.other.API") {
		l.Error("the consumer doesn't end with the subject of the wrong domain")
	}
	l.startRecorder("DOMAIN=hub")
	l.requireHandled("1")
}

// The message takes longer to arrive than the first pull waits, and than NATS waits for its ack.
func TestInboxGetsThroughASlowLink(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		proxy := testenv.NewProxy(t, strings.TrimPrefix(l.nats.URL(), "nats://"))
		l.startRecorder("NATS_URL=nats://"+proxy.Addr(), "TIMEOUT_MILLIS=2000")
		proxy.Throttle(50_000)
		l.sendNumbered(1, 1, 300_000)
		l.sendNumbered(2, 3, 0)
		l.requireNumberedEffects(3)
	})
}

func TestInboxLeavesTheLeaseWithoutNATS(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		proxy := testenv.NewProxy(t, strings.TrimPrefix(l.nats.URL(), "nats://"))
		cutOff := l.startRecorder("NATS_URL=nats://"+proxy.Addr(), "SUBJECTS=events.order.*")
		proxy.Stall(true)
		cutOff.WaitLog("CONSUMER.INFO")
		l.startRecorder()
		l.sendPlaced("1")
		l.requireHandled("1")
		// It still announces its subjects.
		announced := l.readText(`select expires_at::text from inbox_announcements where subjects = '{events.order.*}'`)
		l.awaitCount(1, `select count(*) from inbox_announcements where subjects = '{events.order.*}' and expires_at > '`+announced+`'`)
	})
}

func TestInboxStartsTogetherOnACluster(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		servers := l.useNATSProcesses("", 3, jetstream.LimitsPolicy)
		for range 5 {
			var processes []*testenv.Process
			for _, server := range servers {
				processes = append(processes, l.launchRecorder("NATS_URL="+server.URL()))
			}
			for _, p := range processes {
				p.WaitLog("consuming")
				l.stop(p)
			}
			l.must(l.js.DeleteConsumer(t.Context(), "EVENTS", "recorder"))
		}
	})
}

// awaitAckOfRemovedMessage returns a server whose durable consumer waits for the ack of a message that its work queue has removed.
// NATS writes a durable consumer's state later than the stream's. This has the old state come back, as a crash does. The server
// then has this configuration.
func (l *inboxLab) awaitAckOfRemovedMessage(config string) *testenv.NATSProcess {
	server := l.useNATSProcesses(testenv.OldestNATS, 1, jetstream.WorkQueuePolicy)[0]
	natsURL := "NATS_URL=" + server.URL()
	state := filepath.Join(server.Store(), "jetstream", "$G", "streams", "EVENTS", "obs", "recorder", "o.dat")
	l.stop(l.startRecorder(natsURL, "TIMEOUT_MILLIS=1000"))
	l.sendEvent("events.user.created", "stays")
	l.sendPlaced("1")
	testenv.Eventually(l, "a delivery", l.takeOneMessage)
	// A server that shuts down doesn't wait for a write of this file that has begun. Source: consumerFileStore.Stop in nats-server.
	var oldState []byte
	testenv.Eventually(l, "the delivery in the consumer's file", func() bool {
		const pendingCount = 6 // its offset while all sequences are below 128; see encodeConsumerState
		oldState, _ = os.ReadFile(state)
		return len(oldState) > pendingCount && oldState[pendingCount] == 1
	})
	p := l.startRecorder(natsURL, "TIMEOUT_MILLIS=1000")
	l.awaitIdle("recorder")
	l.stop(p)
	server.Terminate()
	testenv.Eventually(l, "the server's end", func() bool { return !server.Running() })
	l.must(os.WriteFile(state, oldState, 0o600))
	server.Configure(config)
	server.Start()
	l.awaitStream()
	return server
}

func TestInboxPassesARemovedMessageThatAwaitsItsAck(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		server := l.awaitAckOfRemovedMessage("")
		l.sendPlaced("2")
		l.startRecorder("NATS_URL="+server.URL(), "TIMEOUT_MILLIS=1000").WaitLog("waiting for an older message")
		l.requireHandled("1 2")
	})
}

// startLeafNode returns a leaf node of the hub at this address, once the stream answers through it.
func (l *inboxLab) startLeafNode(hub string, maxPayload int) *testenv.NATSProcess {
	leaf := testenv.ConfiguredNATS(l, testenv.NATSBinary(l, ""), 1, fmt.Sprintf(`max_payload: %d
		jetstream: {domain: leaf, store_dir: %q}
		leafnodes: {remotes: [{url: "nats://%s"}]}`, maxPayload, testenv.StoreDir, hub))[0]
	conn, err := nats.Connect(leaf.URL())
	l.must(err)
	defer conn.Close()
	testenv.Eventually(l, "the link", func() bool {
		_, err := conn.Request("$JS.hub.API.STREAM.INFO.EVENTS", nil, time.Second)
		return err == nil
	})
	l.Cleanup(func() {
		if strings.Contains(leaf.Logs(), "maximum payload exceeded") {
			l.Error("an answer has cut the leaf node's link")
		}
	})
	return leaf
}

// The list of the stream's gaps exceeds the leaf node's max_payload. A process on the hub still gets it.
func TestInboxListsNoGapsThatWouldCutALeafNodesLink(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		link := fmt.Sprint("127.0.0.1:", testenv.FreePort(t))
		hub := l.awaitAckOfRemovedMessage(fmt.Sprintf("jetstream: {domain: hub, store_dir: %q}\nleafnodes: {listen: %q}\n", testenv.StoreDir, link))
		for range 2500 {
			l.sendEvent("events.user.deleted", "gap")
		}
		l.sendPlaced("2")
		stream, err := l.js.Stream(t.Context(), "EVENTS")
		l.must(err)
		l.must(stream.Purge(t.Context(), jetstream.WithPurgeSubject("events.user.deleted")))

		p := l.startRecorder("NATS_URL="+l.startLeafNode(link, 8192).URL(), "DOMAIN=hub", "TIMEOUT_MILLIS=1000")
		p.WaitLog("fit into an answer of NATS")
		l.stop(p)
		l.startRecorder("NATS_URL="+hub.URL(), "TIMEOUT_MILLIS=1000")
		l.requireHandled("1 2")
	})
}

// In base64, the message would exceed max_payload.
func checkLargeMessageBehindALeafNode(l *inboxLab) {
	port := testenv.FreePort(l)
	l.nats.RestartWith(func(o *server.Options) {
		o.JetStreamDomain = "hub"
		o.LeafNode = server.LeafNodeOpts{Host: "127.0.0.1", Port: port}
	})
	l.awaitStream()
	_, err := l.js.UpdateStream(l.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.*.*"}, AllowDirect: true})
	l.must(err)
	leaf := l.startLeafNode(fmt.Sprint("anybody:anybody@127.0.0.1:", port), 1<<20)
	l.send(nats.Header{"ce-id": {"large"}}, fmt.Sprintf(`{"name": "large", "text": %q}`, strings.Repeat("x", 900_000)))
	l.sendPlaced("small")
	l.startRecorder("NATS_URL="+leaf.URL(), "INBOX_APIPREFIX=$JS.hub.API.")
	l.requireHandled("large small")
	l.require(1, `select count(*) from inbox where event_id = 'large'`)
}

// The handler has the pool's only connection for longer than the lease lasts.
func TestInboxWithOneConnection(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := newInboxLab(setupWithoutOutbox(t), buildInboxInGo(t), 1)
	l.exec(`alter table effects add check (pg_sleep(3.2)::text = '')`)
	l.sendPlaced("1 2 3")
	p := l.startRecorder("DATABASE_URL=" + addParameter(l, l.url, "pool_max_conns", "1"))
	l.requireHandled("1 2 3")
	if strings.Contains(p.Logs(), "$JS.ACK") || strings.Contains(p.Logs(), "not handled yet") {
		t.Errorf("the log has a false alarm")
	}
}

func TestInboxBehindPgBouncer(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 10)
		pooled := testenv.Pooler(t, l.url, "extra_float_digits")
		l.rejectEffects("a2")
		l.sendOfAggregates("a1 a2 a3 b1")
		l.startRecorder("DATABASE_URL=" + addParameter(l, pooled, "default_query_exec_mode", "cache_describe"))
		l.requireHandled("a1 b1")
		l.rejectEffects("")
		l.exec(`update dead_letters set retry = true where not is_follower`)
		l.requireHandled("a1 b1 a2 a3")
	})
}

// PgBouncer lacks prepared statements by default before 1.24. The second process gets the first one's backend.
func TestInboxNamesTheSettingForPgBouncer(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	l := newInboxLab(setupWithoutOutbox(t), buildInboxInGo(t), 1)
	pooled := "DATABASE_URL=" + testenv.Pooler(t, l.url, "extra_float_digits")
	first := l.launchRecorder(pooled)
	second := l.launchRecorder(pooled)
	l.sendPlaced("1")
	testenv.Eventually(l, "the advice", func() bool {
		return strings.Contains(first.Logs()+second.Logs(), "default_query_exec_mode=cache_describe")
	})
}

func addParameter(l *inboxLab, address, name, value string) string {
	parsed, err := url.Parse(address)
	l.must(err)
	query := parsed.Query()
	query.Set(name, value)
	parsed.RawQuery = query.Encode()
	return parsed.String()
}
