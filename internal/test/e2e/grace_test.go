package e2e

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// hung is a relay whose servers have stopped answering, with an event under way.
func hung(t *testing.T, changes ...string) (*bundle, *testenv.Relay) {
	b := setup(t)
	nats := testenv.NATSProcesses(t, testenv.NATSBinary(t, ""), 1)[0]
	r := testenv.StartRelay(t, b.asRelay(b.with(append(changes, "NATS_URL="+nats.URL(), "NATS_USER=", "NATS_PASSWORD=")...)))
	r.WaitLog("msg=streaming")
	b.requireStatus("published", b.insert(1))
	nats.Freeze()
	b.insert(1)
	r.WaitLog("publishing is interrupted")
	return b, r
}

// All that a stop takes ends within the grace, whatever hangs. The bound is far above
// the grace, and below what each wait that has a limit of its own would add.
func TestStopWhileNATSHangs(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	_, r := hung(t, "SHUTDOWN_GRACE=1s")
	r.WaitLog("connection to NATS lost") // and now the next attempt hangs, too
	began := time.Now()
	if code := r.Terminate(); code != 0 {
		t.Errorf("exit code %d", code)
	}
	if took := time.Since(began); took > 5*time.Second {
		t.Errorf("it took %s to stop, with a grace of 1 s", took)
	}
	if !strings.Contains(r.Logs(), "stopped before everything was published") {
		t.Error("the log does not say that it was cut short")
	}
}

// The NATS library holds its lock while it waits for a server's greeting, here for longer than the grace.
func TestStopBeginsDuringAnAttemptToReconnect(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	proxy := testenv.NewProxy(t, strings.TrimPrefix(b.nats.URL(), "nats://"))
	r := b.streaming("SHUTDOWN_GRACE=1500ms", "NATS_URL=nats://"+proxy.Addr())
	b.requireStatus("published", b.insert(1))
	proxy.Stall(true)
	proxy.Cut()
	r.WaitLog("connection to NATS lost")
	testenv.Eventually(t, "an attempt to reconnect", func() bool { return proxy.Connections() > 0 })

	if code := r.Terminate(); code != 0 {
		t.Errorf("exit code %d", code)
	}
	if !strings.Contains(r.Logs(), "msg=stopping") {
		t.Error("the grace expired before the relay began to drain")
	}
}

// A second signal ends it at once.
func TestSecondSignal(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	_, r := hung(t, "SHUTDOWN_GRACE=1h")
	r.Signal(syscall.SIGTERM)
	r.WaitLog("msg=stopping")
	requireRuns(t, r)
	r.Signal(syscall.SIGTERM)
	if code := r.Wait(time.Minute); code != 1 {
		t.Errorf("exit code %d", code)
	}
	if !strings.Contains(r.Logs(), "a second signal") {
		t.Error("the log does not say why it ended")
	}
}

func requireRuns(t *testing.T, r *testenv.Relay) {
	t.Helper()
	if !r.Running() {
		t.Fatal("it has ended")
	}
}

// A crash is no wrong configuration: systemd starts the relay again only after the former. SIGQUIT ends it as a panic does.
func TestCrashHasItsOwnExitCode(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	r := setup(t).streaming()
	r.Signal(syscall.SIGQUIT)
	if code := r.Wait(time.Minute); code == 2 {
		t.Error("it ends with the exit code of a wrong configuration")
	}
}

// The acks don't arrive within the grace. After a clean stop, the next start would take the consumed messages for another publisher's.
func TestStopWithoutAcksIsNotClean(t *testing.T) {
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.*.*"}, Retention: jetstream.WorkQueuePolicy, Duplicates: 100 * time.Millisecond})
	proxy := testenv.NewProxy(t, strings.TrimPrefix(b.nats.URL(), "nats://"))
	r := b.streaming(noWindow, "SHUTDOWN_GRACE=3s", "NATS_URL=nats://"+proxy.Addr())
	b.requireStatus("published", b.insert(1))
	proxy.StallDirection(testenv.Downstream, true)
	unanswered := b.insert(1)
	b.consume(2)
	r.Terminate()

	b.streaming(noWindow)
	b.requireStatus("published", unanswered)
	if n := b.last(); n != 2 {
		t.Errorf("the stream has got %d messages, want 2", n)
	}
}

// The slot delivers recorded events again, as it also does after a crash of Postgres.
func TestRestartBeforeTheSlotIsConfirmed(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.env = b.with(noWindow, "CONFIRM_DELAY=1h")
	r := b.streaming()
	recorded := b.insert(3)
	b.requireStatus("published", recorded)
	requireLeaves(t, r)

	b.streaming()
	b.requireStream(append(recorded, b.insert(1)...))
}
