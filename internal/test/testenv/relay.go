package testenv

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv/pgserver/child"
)

// Relay is a running or ended relay.
type Relay = Process

// Process is a program as a child process. Its methods are safe for
// concurrent use, but those that can fail the test are for its own goroutine.
type Process struct {
	tb      testing.TB
	process *child.Process
	logs    child.Log
}

// StartRelay starts the relay's binary with args. Its environment is env, whose
// keys are whole names (OUTBOX_SLOT), and PATH, HOME and TMPDIR. Cleanup kills
// it and, if the test failed, shows its output and the stacks of its goroutines.
func StartRelay(tb testing.TB, env map[string]string, args ...string) *Relay {
	tb.Helper()
	if len(args) > 0 && slices.Contains(frequentCommands, args[0]) {
		return StartBinary(tb, Binary(tb, "."), env, args...)
	}
	return StartBinary(tb, RelayBinary(tb), env, args...)
}

// frequentCommands run without the race detector, since tests start them for their setup and in loops. The packages ops and
// migrations have their code, and are tested with it.
var frequentCommands = []string{"migrate", "status", "doctor", "wait"}

// StartProgram starts another program in the relay's place: pkg is its import
// path, or its folder relative to the module's root ("./internal/x").
func StartProgram(tb testing.TB, pkg string, env map[string]string, args ...string) *Relay {
	tb.Helper()
	return StartBinary(tb, Binary(tb, pkg), env, args...)
}

// StartBinary starts the program at that path, likewise.
func StartBinary(tb testing.TB, binary string, env map[string]string, args ...string) *Process {
	tb.Helper()
	cmd := exec.Command(binary, args...)
	cmd.Dir = tb.TempDir()
	cmd.Env = relayEnv(env)
	return StartCommand(tb, cmd)
}

// StartCommand starts a command, and keeps its output. The process is killed at the end of the test.
func StartCommand(tb testing.TB, cmd *exec.Cmd) *Process {
	tb.Helper()
	testProcessCPU.include(tb)
	r := &Process{tb: tb}
	cmd.Stdout, cmd.Stderr = &r.logs, &r.logs
	var err error
	if r.process, err = child.Start(cmd, syscall.SIGKILL); err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if tb.Failed() {
			r.dump()
		}
		r.Kill()
		chargeCPU(tb, r.process.CPU())
		if tb.Failed() {
			tb.Logf("output of %s (process %d):\n%s", filepath.Base(cmd.Path), r.Pid(), r.Logs())
		}
	})
	return r
}

func relayEnv(env map[string]string) []string {
	list := []string{"GORACE=halt_on_error=1 atexit_sleep_ms=0"}
	for _, name := range []string{"PATH", "HOME", "TMPDIR"} {
		if value, ok := os.LookupEnv(name); ok {
			list = append(list, name+"="+value)
		}
	}
	for name, value := range env {
		list = append(list, name+"="+value)
	}
	return list
}

// Pid is the process id.
func (r *Process) Pid() int { return r.process.Pid() }

// Running reports whether the relay has not ended yet.
func (r *Process) Running() bool { return r.process.Running() }

// Signal sends sig. A relay that has ended fails the test.
func (r *Process) Signal(sig os.Signal) {
	r.tb.Helper()
	if err := r.process.Signal(sig); err != nil {
		r.tb.Fatalf("signal %v to the relay: %v\n%s", sig, err, r.Logs())
	}
}

// dump ends a running relay so that its log shows what each goroutine does. One that is frozen is left
// running.
func (r *Process) dump() {
	r.process.Signal(syscall.SIGQUIT)
	select {
	case <-r.process.Done():
	case <-time.After(5 * time.Second):
	}
}

// Kill ends the relay by SIGKILL, frozen or not, and waits for its end. One
// that has ended is left in peace.
func (r *Process) Kill() {
	r.process.Signal(syscall.SIGKILL) // fails only if it has ended
	<-r.process.Done()
}

// Terminate sends SIGTERM, waits for the end, and returns the exit code.
func (r *Process) Terminate() int {
	r.tb.Helper()
	r.Signal(syscall.SIGTERM)
	return r.Wait(patience)
}

// Wait waits for the relay to end by itself and returns its exit code, -1 if a
// signal ended it. Running for longer than timeout fails the test.
func (r *Process) Wait(timeout time.Duration) int {
	r.tb.Helper()
	select {
	case <-r.process.Done():
	case <-time.After(timeout):
		r.tb.Fatalf("the relay is still running after %s", timeout)
	}
	return r.process.ExitCode()
}

// Freeze stops the relay in its tracks (SIGSTOP): its connections stay open.
func (r *Process) Freeze() {
	r.tb.Helper()
	r.Signal(syscall.SIGSTOP)
	awaitFrozen(r.tb, r.Pid())
}

// Thaw lets a frozen relay continue.
func (r *Process) Thaw() { r.tb.Helper(); r.Signal(syscall.SIGCONT) }

// Logs is all that the relay has written so far to stdout and stderr.
func (r *Process) Logs() string {
	text, _ := r.logs.Read()
	return text
}

// WaitLog waits until the relay has written substr, since its start. It fails
// the test after a minute, and at once when the relay ends without it.
func (r *Process) WaitLog(substr string) {
	r.tb.Helper()
	timeout := time.After(patience)
	for {
		ended := !r.Running()
		text, changed := r.logs.Read()
		if strings.Contains(text, substr) {
			return
		}
		if ended {
			r.tb.Fatalf("the relay ended (exit code %d) without logging %q; its output:\n%s", r.process.ExitCode(), substr, text)
		}
		select {
		case <-changed:
		case <-r.process.Done():
		case <-timeout:
			r.tb.Fatalf("waited %s in vain for the relay to log %q; its output:\n%s", patience, substr, text)
		}
	}
}
