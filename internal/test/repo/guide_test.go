package repo

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/test/testenv/pgserver"
)

// The commands of the getting-started guide, as the page has them, print what
// it says that they print.
func TestGettingStarted(t *testing.T) {
	testenv.CI(t)
	steps := guideSteps(readFile(t, filepath.Join("docs", "getting-started.md")))
	if len(steps) == 0 {
		t.Fatal("the guide has no commands")
	}
	prepareBuilds(t)
	shell := startShell(t, ".", guideBuild...)
	for _, step := range steps {
		shell.run(step)
	}
	shell.end()
}

// guideStep is a block of commands, and the lines that it is said to print.
type guideStep struct {
	commands string
	prints   []string
}

func guideSteps(page string) []guideStep {
	var steps []guideStep
	for _, block := range regexp.MustCompile("(?ms)^```(sh|text)\n(.*?)^```$").FindAllStringSubmatch(page, -1) {
		if block[1] == "sh" {
			steps = append(steps, guideStep{commands: block[2]})
			continue
		}
		last := &steps[len(steps)-1]
		last.prints = strings.Split(strings.TrimSpace(block[2]), "\n")
	}
	return steps
}

// guideShell is a shell that reads what a reader types, as fast as a reader who
// continues when the page's output appears.
type guideShell struct {
	t     *testing.T
	typed *os.File
	out   shellOutput
	done  chan struct{}
	ended error
}

// guidePatience is for how long a step may print nothing of what the page says.
const guidePatience = 5 * time.Minute

// guideBuild makes the guide's commands compile as all other tests do. Otherwise they would compile everything again.
var guideBuild = []string{"CGO_ENABLED=" + os.Getenv("CGO_ENABLED"), "GOFLAGS=" + os.Getenv("GOFLAGS") + " -buildvcs=false", "GOWORK=off"}

// prepareBuilds compiles the demo in advance, and removes the programs that the guide builds when the test ends.
func prepareBuilds(t *testing.T) {
	t.Helper()
	if _, err := machine.RunGo(t.Context(), ".", guideBuild, "build", "-o", os.DevNull, "./demo"); err != nil { // however long that takes
		t.Fatal(err)
	}
	for _, program := range []string{"outbox-relay", "consumer"} {
		path := filepath.Join("bin", program)
		if _, err := os.Stat(path); err != nil { // what a developer has there stays
			t.Cleanup(func() { _ = os.Remove(path) })
		}
	}
}

// startShell starts bash in a folder, with additional variables.
func startShell(t *testing.T, folder string, variables ...string) *guideShell {
	t.Helper()
	stdin, typed, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	port, err := pgserver.FreePort()
	if err != nil {
		t.Fatal(err)
	}
	s := &guideShell{t: t, typed: typed, done: make(chan struct{})}
	cmd := exec.Command("bash")
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, &s.out, &s.out
	cmd.Env = append(os.Environ(), "SHELLOPTS=errexit", fmt.Sprintf("OUTBOX_HTTP_ADDR=127.0.0.1:%d", port))
	cmd.Env = append(cmd.Env, variables...)
	cmd.Dir = folder
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stdin.Close()
	go func() { s.ended = cmd.Wait(); close(s.done) }()
	t.Cleanup(func() {
		typed.Close()
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) // what a step that failed has left; none: all went well
		<-s.done
	})
	return s
}

// run types the commands, and waits until they are done and all lines are there.
func (s *guideShell) run(step guideStep) {
	s.t.Helper()
	from := s.out.len()
	if _, err := fmt.Fprintf(s.typed, "%secho done-%d\n", step.commands, from); err != nil {
		s.t.Fatal(err)
	}
	want := step.prints
	if !strings.HasPrefix(step.commands, "go run ./demo") { // a shell of its own, which answers later
		want = append([]string{fmt.Sprintf("done-%d", from)}, want...)
	}
	for deadline := time.Now().Add(guidePatience); ; {
		missing := missingLine(s.out.from(from), want)
		if missing == "" {
			return
		}
		select {
		case <-s.done:
			s.t.Fatalf("the shell ended (%v) at:\n%s\n%s", s.ended, step.commands, s.out.from(0))
		case <-time.After(20 * time.Millisecond):
		}
		if time.Now().After(deadline) {
			s.t.Fatalf("%s\ndoes not print\n%s\n%s", step.commands, missing, s.out.from(0))
		}
	}
}

// end leaves the outer shell.
func (s *guideShell) end() {
	s.t.Helper()
	s.typed.Close()
	select {
	case <-s.done:
	case <-time.After(guidePatience):
		s.t.Fatalf("it does not end:\n%s", s.out.from(0))
	}
	if s.ended != nil {
		s.t.Fatalf("%v\n%s", s.ended, s.out.from(0))
	}
}

// missingLine returns the first of the lines that is not in the output; … stands
// for anything.
func missingLine(output string, lines []string) string {
	for _, line := range lines {
		pattern := strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(line)), "…", ".*")
		if !regexp.MustCompile(`(?m)^\s*` + pattern + `\s*$`).MatchString(output) {
			return line
		}
	}
	return ""
}

// shellOutput is safe for concurrent use.
type shellOutput struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (o *shellOutput) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

func (o *shellOutput) len() int { return len(o.from(0)) }

func (o *shellOutput) from(start int) string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()[start:]
}
