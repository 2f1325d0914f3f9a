package pipeline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/quote"
)

// TestStories runs a pipeline through the stories in testdata, with a real decoder and tracker, and without servers.
// testdata/README.md explains their language. -rewrite writes the actual output into the files.
//
// Each story is then repeated once for every call of a port, and that call fails. The session must end with that error, and send
// nothing more.
func TestStories(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if len(files) == 0 {
		t.Fatalf("no stories were found: %v", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, told := range tellStories(t, file) {
					failEachCall(t, told)
				}
			})
		})
	}
}

// tellStories compares the output of each step of a file with the expected one. Each command "session" begins a new story.
func tellStories(t *testing.T, file string) (stories []*story) {
	var s *story
	datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) string {
		if d.Cmd == "session" {
			s = newStory(t, d.Pos)
			stories = append(stories, s)
		}
		return s.runStep(parseStep(t, d))
	})
	return stories
}

var errInjected = errors.New("injected failure")

// maxFailedCalls leaves out the few stories with thousands of events, whose repetitions would take long.
const maxFailedCalls = 100

func failEachCall(t *testing.T, told *story) {
	if told.calls.Load() > maxFailedCalls {
		return
	}
	for call := int64(1); call <= told.calls.Load(); call++ {
		s := newStory(t, told.name)
		s.failingCall = call
		for _, step := range told.steps {
			_, after, hasFailed := strings.Cut(s.runStep(step), "fail ")
			if !hasFailed {
				continue
			}
			if !errors.Is(s.failure, errInjected) || strings.Contains(after, "\nsend ") {
				t.Errorf("%s: the session continues after the failure of call %d, to %s", s.name, call, after)
			}
			break
		}
		if s.calls.Load() < call {
			t.Errorf("%s: the repetition doesn't reach call %d", s.name, call)
		}
	}
}

// story is one session of a pipeline, with stand-ins for all its ports. Its goroutines take turns: the test's goroutine acts only
// while all others are blocked.
type story struct {
	t *testing.T
	// name is the file and line at which the story begins.
	name  string
	steps [][]command
	out   transcript

	ctx      context.Context
	stop     context.CancelCauseFunc
	pipeline *Pipeline
	tracker  *checkpoint.Tracker
	registry *prometheus.Registry
	slot     *slot
	database *database
	journal  *journal
	sender   *sender
	holds    *holdList
	lost     *lostList

	// calls counts the calls of ports that can fail. The one with the number failingCall does.
	calls       atomic.Int64
	failingCall int64
	// failure has the errors that the pipeline has returned.
	failure error
}

func newStory(t *testing.T, name string) *story {
	s := &story{t: t, name: name, registry: prometheus.NewRegistry()}
	s.ctx, s.stop = context.WithCancelCause(t.Context())
	s.slot = &slot{story: s, deliveries: make(chan []delivery, 100)}
	s.database = newDatabase(s)
	s.holds = &holdList{story: s}
	s.journal = &journal{story: s}
	s.sender = &sender{story: s, limit: 1000, knownLimit: 1000}
	return s
}

// countCall is called by each method of a port that can fail, and returns that method's error.
func (s *story) countCall(method string) error {
	if s.calls.Add(1) != s.failingCall {
		return nil
	}
	s.out.add("fail %s", method)
	return errInjected
}

// logCall is countCall for a call that appears in the output.
func (s *story) logCall(format string, args ...any) error {
	line := fmt.Sprintf(format, args...)
	if err := s.countCall(line); err != nil {
		return err
	}
	s.out.add("%s", line)
	return nil
}

// start makes a call that may block, and returns once it has ended or blocks.
func (s *story) start(call func() error) {
	go func() {
		if err := call(); err != nil && s.t.Context().Err() == nil {
			s.failure = errors.Join(s.failure, err)
			s.out.add("session ends: %s", quote.Line(err.Error()))
		}
	}()
	synctest.Wait()
}

// runStep runs the commands, delivers their WAL, and lets stream and recorder answer until nothing more happens.
func (s *story) runStep(step []command) string {
	s.steps = append(s.steps, step)
	for _, c := range step {
		if !s.runCommand(c) && !s.slot.runCommand(c) && !s.database.runCommand(c) && !s.sender.runCommand(c) {
			s.t.Fatalf("%s: unknown command %q", s.name, c.verb)
		}
		synctest.Wait()
	}
	if s.failure == nil {
		s.slot.deliver()
	}
	time.Sleep(2 * awaitDelay)
	synctest.Wait()
	for !s.sender.isHeld && s.sender.ackOldest() || !s.journal.isHeld && s.journal.record(math.MaxInt) {
		synctest.Wait()
	}
	switch isBusy := s.pipeline.IsPassingOn(); {
	case isBusy && s.pipeline.reader.background.isReadersTurn:
		s.out.add("(the reader is blocked)")
	case isBusy:
		s.out.add("(events wait, and the reader waits for the slot)")
	}
	return s.out.take()
}

// runCommand returns false if the command is for another part of the story. So do the other methods of this name.
func (s *story) runCommand(c command) bool {
	switch c.verb {
	case "session":
		s.pipeline = New(s.configure(c))
		s.start(func() error { return s.pipeline.Read(s.ctx, s.stop, s.slot) })
	case "hold":
		s.sender.isHeld = c.has("acks")
		s.journal.isHeld = c.has("records")
	case "record":
		s.journal.record(cmp.Or(c.number("events"), math.MaxInt))
	case "sleep":
		time.Sleep(time.Duration(c.number("seconds")) * time.Second)
	case "sweep":
		s.start(func() error { return s.sweep(c.ids()) })
	case "search":
		s.holds.refusesMessages = c.has("refused")
		s.start(func() error {
			_, err := s.pipeline.ReleaseFollowers(s.ctx)
			return err
		})
	case "finish":
		s.start(s.pipeline.Finish)
	case "flush-whole":
		s.start(s.pipeline.FlushWholeTransactions)
	case "show":
		s.showState()
	case "metrics":
		s.showMetrics()
	default:
		return false
	}
	return true
}

// sweep acts as the sweeper, whose search finds the given rows.
func (s *story) sweep(ids []string) error {
	var byTable [][]string
	for i, id := range ids {
		if i == 0 || tableOf(id) != tableOf(ids[i-1]) {
			byTable = append(byTable, nil)
		}
		byTable[len(byTable)-1] = append(byTable[len(byTable)-1], id)
	}
	published, err := s.pipeline.SweepRows(s.ctx, func() [][]string { return byTable }, func(prefix, content string) error {
		if err := s.countCall("write the sweep's message"); err != nil {
			return err
		}
		s.slot.writeMessage(prefix, content, false)
		s.slot.commit()
		return nil
	})
	s.out.addLast("the sweep returns %d", published)
	return err
}
