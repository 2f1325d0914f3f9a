package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
	"outbox-relay/internal/test/testenv/pgserver/child"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// demo is the demo as a process, with a folder for temporary files of its own.
type demo struct {
	*exec.Cmd
	t    *testing.T
	temp string
	out  child.Log
	done chan struct{}
}

func startDemo(t *testing.T) *demo {
	t.Helper()
	path := testenv.Binary(t, "./demo")
	d := &demo{Cmd: exec.Command(path), t: t, temp: t.TempDir(), done: make(chan struct{})}
	d.Env = append(os.Environ(), "TMPDIR="+d.temp)
	d.Stdout, d.Stderr = &d.out, &d.out
	if err := d.Start(); err != nil {
		t.Fatal(err)
	}
	go func() { _ = d.Wait(); close(d.done) }() // its outcome stays in ProcessState
	t.Cleanup(func() { _ = d.Process.Kill(); <-d.done })
	return d
}

// said is all that the demo has printed.
func (d *demo) said() string {
	text, _ := d.out.Read()
	return text
}

// await waits until the demo has printed the text.
func (d *demo) await(text string) {
	d.t.Helper()
	for deadline := time.Now().Add(5 * time.Minute); !strings.Contains(d.said(), text); time.Sleep(5 * time.Millisecond) {
		select {
		case <-d.done:
			d.t.Fatalf("it ended without %q:\n%s", text, d.said())
		default:
		}
		if time.Now().After(deadline) {
			d.t.Fatalf("waited in vain for %q:\n%s", text, d.said())
		}
	}
}

// requireEnd waits for the end, behind which nothing is left.
func (d *demo) requireEnd(code int) {
	d.t.Helper()
	<-d.done
	if got := d.ProcessState.ExitCode(); got != code {
		d.t.Fatalf("exit code %d, want %d:\n%s", got, code, d.said())
	}
	left, err := os.ReadDir(d.temp)
	if err != nil {
		d.t.Fatal(err)
	}
	for _, entry := range left {
		if !strings.HasPrefix(entry.Name(), "go-build") { // of the go command
			d.t.Errorf("left behind: %s", entry.Name())
		}
	}
}

func TestDemo(t *testing.T) {
	testenv.CI(t)
	d := startDemo(t)
	d.requireEnd(0)
	for _, want := range []string{"packs 2 × espresso cup", "Thank you, Ada: 2", "rolled back", "status page   http://127.0.0.1:", "p50 ", "p99 ", "kill -9",
		"6301 messages: lost 0, duplicated 0, out of order 0, never committed 0, changed 0", "packed 6301 orders in 6301 parcels", "thanked customers for 6301 orders in 6301 emails", "6,301  matched", "No findings.", "All is well"} {
		if !strings.Contains(d.said(), want) {
			t.Errorf("it does not say %q", want)
		}
	}
	if t.Failed() || strings.Contains(d.said(), "\x1b[") {
		t.Errorf("its output:\n%s", d.said())
	}
}

// The README's reader has no psql, and waits for the "ready" of another command.
func TestShellHasPsql(t *testing.T) {
	testenv.Full(t)
	installation, err := pgserver.Find(t.Context(), pgserver.Options{Logf: t.Logf})
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), testenv.Binary(t, "./demo"), "/bin/sh", "-c", `psql -XAt -c "show wal_level" "$OUTBOX_POSTGRES_URL"`)
	cmd.Env = append(os.Environ(), "PATH="+t.TempDir(), "POSTGRES_BIN="+installation.Bin)
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "\nlogical\n") || strings.Contains(string(out), "ready") {
		t.Fatalf("%v:\n%s", err, out)
	}
}

func TestInterrupted(t *testing.T) {
	testenv.Full(t)
	for _, moment := range []string{"started", "order 2", "kill -9"} {
		t.Run(moment, func(t *testing.T) {
			d := startDemo(t)
			d.await(moment)
			if err := d.Process.Signal(os.Interrupt); err != nil {
				t.Fatal(err)
			}
			d.requireEnd(130)
			if !strings.Contains(d.said(), "interrupted") {
				t.Fatalf("it does not say so:\n%s", d.said())
			}
		})
	}
}

// The audit finds what it looks for.
func TestJudge(t *testing.T) {
	committed := map[string]string{"a": "1", "b": "2", "c": "3"}
	a, b, c := message{"a", "1/0/10/1", "1"}, message{"b", "1/0/10/2", "2"}, message{"c", "1/0/200/1", "3"}
	for name, test := range map[string]struct {
		messages []message
		want     verdict
	}{
		"right":           {[]message{a, b, c}, verdict{committed: 3}},
		"lost":            {[]message{a, c}, verdict{committed: 3, lost: 1}},
		"twice":           {[]message{a, b, c, {"b", "1/0/300/1", "2"}}, verdict{committed: 3, twice: 1}},
		"out of order":    {[]message{b, a, c}, verdict{committed: 3, outOfOrder: 1}},
		"never committed": {[]message{a, b, c, {"d", "1/0/300/1", "4"}}, verdict{committed: 3, phantom: 1}},
		"changed":         {[]message{a, b, {"c", "1/0/200/1", "3.0"}}, verdict{committed: 3, changed: 1}},
		"no position":     {[]message{a, {"b", "", "2"}, c}, verdict{committed: 3, outOfOrder: 1}},
	} {
		got := judge(test.messages, committed)
		if got != test.want {
			t.Errorf("%s: %+v, want %+v", name, got, test.want)
		}
		if (got.fault() == nil) != (name == "right") {
			t.Errorf("%s: fault %v", name, got.fault())
		}
	}
}
