package e2e

import (
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// setupSidecar returns a bundle whose relay serves HTTP and stays up at a fatal error.
func setupSidecar(t *testing.T) *bundle {
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.serveMetrics()
	b.env["OUTBOX_ON_FATAL"] = "wait"
	return b
}

// fetchBody returns the relay's answer at that path.
func (b *bundle) fetchBody(path string) string {
	b.Helper()
	response, err := http.Get("http://" + b.env["OUTBOX_HTTP_ADDR"] + path)
	b.must(err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	b.must(err)
	return string(body)
}

// requireStaysUp waits for a halt, and checks that the relay is healthy and shows the cause everywhere.
func (b *bundle) requireStaysUp(r *testenv.Relay, reason, cause string) {
	b.Helper()
	r.WaitLog("halted; retrying")
	b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusServiceUnavailable, cause)
	testenv.Eventually(b, "the cause on the page and in the metrics", func() bool {
		return strings.Contains(b.fetchBody("/api/status"), cause) && b.metric(`outbox_relay_state{state="halted"}`) == 1 &&
			b.metric(`outbox_relay_trouble{reason="`+reason+`"}`) == 1
	})
	requireEnd(b, testenv.StartRelay(b, b.with(), "healthcheck"), 0)
	testenv.Eventually(b, "the cause in status", func() bool {
		return strings.Contains(strings.Join(strings.Fields(b.runForTerminal("status")), " "), cause)
	})
}

// requireResumes checks that the same process publishes again.
func (b *bundle) requireResumes(r *testenv.Relay) {
	b.Helper()
	b.requireReady(b.env["OUTBOX_HTTP_ADDR"], http.StatusOK, "streaming")
	b.requireStatus("published", b.insert(1))
	requireLeaves(b, r)
}

func TestSidecarOutlastsDeletedStream(t *testing.T) {
	testenv.Full(t)
	b := setupSidecar(t)
	r := b.streaming()
	b.requireStatus("published", b.insert(1))
	b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
	waiting := b.insert(2)
	b.requireStaysUp(r, "halted_stream", "EVENTS")
	testenv.Eventually(t, "the remedy", func() bool { return strings.Contains(b.fetchBody("/readyz"), "adopt --stream-lost") })
	b.followAdopt("`outbox-relay adopt --stream-lost`", "NATS_USER=", "NATS_PASSWORD=")
	b.requireStatus("published", waiting)
	b.requireResumes(r)
}

func TestSidecarOutlastsHaltAtEvent(t *testing.T) {
	testenv.CI(t)
	b := setupSidecar(t)
	r := b.streaming("ON_REJECT=halt")
	before := b.insert(1)
	rejected := b.traced(`{"ce-id": "no"}`, "x")
	after := b.insert(1)
	b.requireStaysUp(r, "halted_event", "outbox-relay park "+rejected)
	testenv.Eventually(t, "three attempts", func() bool { return b.metric("outbox_relay_sessions_lost_total") >= 3 })
	if log := r.Logs(); strings.Count(log, "msg=streaming") > 2+2*strings.Count(log, "no longer halted") {
		t.Error("each attempt logs its start")
	}
	b.requireStream(before)
	requireEnd(t, testenv.StartRelay(t, b.with(), "park", rejected), 0)
	b.requireStream(append(before, after...))
	b.requireResumes(r)
}

func TestSidecarOutlastsFaultsOfFirstStart(t *testing.T) {
	testenv.CI(t)
	b := setupSidecar(t)
	file := filepath.Join(t.TempDir(), "password")
	b.env = b.with("NATS_PASSWORD=", "NATS_PASSWORD_FILE="+file)
	b.env["OTEL_TRACES_EXPORTER"] = "unknown"
	b.exec(`alter table events rename to absent`)
	r := b.start()
	b.requireStaysUp(r, "halted_config", "OUTBOX_NATS_PASSWORD_FILE")
	b.must(os.WriteFile(file, []byte("wrong"), 0o600))
	b.requireStaysUp(r, "halted_other", "does not exist")
	b.exec(`alter table absent rename to events`)
	b.requireStaysUp(r, "halted_access", "Authorization Violation")
	b.must(os.WriteFile(file, []byte(testenv.RelayName), 0o600))
	r.WaitLog("OTEL_TRACES_EXPORTER")
	b.requireResumes(r)
}

func TestHaltedSidecarObeysSIGTERM(t *testing.T) {
	testenv.CI(t)
	b := setupSidecar(t)
	for _, change := range []string{"NATS_PASSWORD=wrong", "SUBJECT=.", "TABLE=a.b.c", "STREAM=a.b", "HTTP_ADDR=x", "SHUTDOWN_GRACE=x", "UNKNOWN=x"} {
		r := b.start(change)
		r.WaitLog("halted; retrying")
		if code := r.Terminate(); code != 0 {
			t.Errorf("%s: exit code %d", change, code)
		}
	}
}

func TestSidecarPublishesWhilePortIsInUse(t *testing.T) {
	testenv.CI(t)
	b := setupSidecar(t)
	other, err := net.Listen("tcp", b.env["OUTBOX_HTTP_ADDR"])
	b.must(err)
	defer other.Close()
	r := b.streaming()
	r.WaitLog("HTTP is not served")
	b.requireStatus("published", b.insert(1))
	b.saying(b.with(), "another program", "status")
	b.must(other.Close())
	b.requireResumes(r)
}

// A relay that has halted checks its facts before it takes the slot again, so the slot is free for the remedy.
func TestHaltedSidecarsLeaveTheSlotFree(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b, _ := setupCluster(t)
	b.env["OUTBOX_ON_FATAL"] = "wait"
	first := b.streaming()
	second := b.start("HTTP_ADDR=")
	b.requireStatus("published", b.insert(5))
	config := b.stream().CachedInfo().Config
	whileFrozen(first, func() {
		b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
		testenv.Eventually(t, "an empty stream", func() bool {
			_, err := b.js.CreateStream(t.Context(), jetstream.StreamConfig{Name: config.Name, Subjects: config.Subjects, Replicas: 3})
			return err == nil
		})
	})
	later := b.insert(2)
	first.WaitLog("halted; retrying")
	second.WaitLog("halted; retrying")
	b.awaitFreeSlot()
	b.runToEnd(0, "adopt", "--stream-lost", "--yes")
	b.requireStatus("published", later)
}

// A copy of the crashed relay can land while its successor waits for that. If the successor's stop counted as clean, the next start
// would take a table's new name, and not recognize the copy.
func TestStopBeforeEarlierEventsIsNotClean(t *testing.T) {
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	crashed := b.streaming()
	b.requireStatus("published", b.insert(1))
	crashed.Kill()
	b.awaitFreeSlot()
	b.publish(nil)
	b.insert(1)
	waiting := b.streaming()
	waiting.WaitLog("messages of earlier sessions")
	requireLeaves(t, waiting)
	if b.last() == 2 && b.count(`select unrecorded_bound from outbox_relay_checkpoints`) == 0 {
		t.Error("the checkpoint says that no event can be in the stream after it")
	}
}
