package keyed

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

var rewrite = flag.Bool("rewrite", false, "write what happens into the stories")

// story runs a script from testdata against a Window, in place of the sender and of NATS. Each line is one of the steps below.
// Lines that begin with ">" are the expected reactions. The event "a2" is the second of aggregate "a", and "-2" has no aggregate id.
//
//	limit MESSAGES                         limit the window to that many messages
//	crashed EVENTS                         begin after a session that may have sent so many events
//	stream NAME SUBJECT [interest FILTER…] create or replace a stream
//	delete NAME                            delete a stream
//	survey                                 read the known streams again
//	publish SUBJECT EVENT…                 push events
//	ack|duplicate EVENT[/COPY] STREAM SEQ  answer the latest copy, or that one
//	refuse EVENT[/COPY] STREAM CODE
//	room STREAM MESSAGES                   the stream takes so many more; from now on it answers each copy at once
//	nobody EVENT                           no responders
//	lookups work|fail|denied               how JetStream answers from now on
//	vacant SUBJECT                         from now on, copies get no responders while no stream has the subject; the story omits them
//	cut|uncut EVENT                        the result of a trial
//	hold|release STREAM                    an inspection begins or ends
//	disconnect
//	wait DURATION
type story struct {
	window  *Window
	now     time.Time
	streams map[string]*route.Stream
	// replies maps each event's name to the reply address of its latest transmission.
	replies map[string]window.Reply
	pushed  uint64
	// failure is the error that every lookup returns, or nil.
	failure error
	vacant  []string
	// limited is the stream of the step "room", or empty. room is how many more messages it takes.
	limited string
	room    int
	// waiting is the last printed reason why the oldest event waits.
	waiting string
	output  []string
}

func TestStories(t *testing.T) {
	files, _ := filepath.Glob("testdata/*.txt")
	if len(files) == 0 {
		t.Fatal("there are no stories")
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			want, err := os.ReadFile(file)
			s := &story{window: New(roomy, window.InTransit{}, window.Trial{}), now: time.Unix(1e9, 0), streams: map[string]*route.Stream{}, replies: map[string]window.Reply{}}
			var got bytes.Buffer
			for line := range strings.Lines(string(want)) {
				if line[0] == '>' {
					continue
				}
				got.WriteString(line)
				if line[0] != '#' && line[0] != '\n' {
					s.output = nil
					s.play(t, strings.Fields(line))
					s.carryOut()
					if s.output != nil {
						fmt.Fprintln(&got, ">", strings.Join(s.output, "; "))
					}
				}
			}
			if *rewrite && err == nil {
				want = got.Bytes()
				err = os.WriteFile(file, got.Bytes(), 0o644)
			}
			if err != nil || got.String() != string(want) {
				t.Errorf("the story goes otherwise (%v):\n%s", err, &got)
			}
		})
	}
}

var roomy = window.Limits{Messages: 100, Bytes: 1 << 20}

func (s *story) note(format string, args ...any) {
	s.output = append(s.output, fmt.Sprintf(format, args...))
}

func (s *story) play(t *testing.T, words []string) {
	number, _ := strconv.Atoi(words[len(words)-1])
	switch words[0] {
	case "limit":
		s.window = New(window.Limits{Messages: number, Bytes: roomy.Bytes}, window.InTransit{}, window.Trial{})
	case "crashed":
		s.window = New(roomy, window.InTransit{Events: number, End: 1}, window.Trial{})
	case "stream":
		s.streams[words[1]] = &route.Stream{Name: words[1], Subjects: words[2:3], NeedsInterest: len(words) > 3, Filters: words[min(4, len(words)):]}
	case "delete":
		delete(s.streams, words[1])
	case "survey":
		for _, known := range s.window.Streams() {
			s.window.UpdateStream(s.read(known.Name))
		}
	case "publish":
		for _, name := range words[2:] {
			m := &Message{Index: s.pushed, Subject: words[1], Event: event.Event{ID: []byte(name), AggregateID: []byte(strings.Trim(name[:1], "-"))}}
			m.Pattern = m.Subject
			if !s.window.Admit(m.CountBytes()) {
				s.note("no room for %s", name)
				return
			}
			s.pushed++
			s.window.Push(m)
		}
	case "ack", "duplicate":
		s.answer(words[1], window.Ack{Stream: []byte(words[2]), Sequence: uint64(number), Duplicate: words[0] == "duplicate"})
	case "refuse":
		s.answer(words[1], window.Ack{Stream: []byte(words[2]), Code: number, Text: "no"})
	case "room":
		s.limited = words[1]
		s.room = number
	case "hold":
		s.window.Hold(words[1])
	case "release":
		s.window.Release(words[1])
	case "nobody":
		s.window.NoResponders(s.replies[words[1]], s.now)
	case "lookups":
		s.failure = map[string]error{"fail": errNoMetaLeader, "denied": errDenied}[words[1]]
	case "vacant":
		s.vacant = append(s.vacant, words[1])
	case "cut", "uncut":
		s.window.NoteTrial(s.replies[words[1]], words[0] == "cut")
	case "disconnect":
		s.window.Disconnect(errors.New("disconnected"), s.now)
	case "wait":
		for left, _ := time.ParseDuration(words[1]); left > 0; left -= RetryPause {
			s.now = s.now.Add(RetryPause)
			s.window.Tick(s.now, s.now)
			s.carryOut()
		}
	default:
		t.Fatalf("unknown step %v", words)
	}
}

func (s *story) answer(name string, ack window.Ack) {
	name, round, isEarlier := strings.Cut(name, "/")
	to := s.replies[name]
	if isEarlier {
		to.Round, _ = strconv.ParseUint(round, 10, 64)
	}
	s.noteStored(s.window.Answer(to, ack, s.now))
}

// answerByRoom lets the stream of the step "room" answer all copies in flight, oldest event first.
func (s *story) answerByRoom() {
	for _, en := range slices.Clone(s.window.entries) {
		switch {
		case s.limited == "", en == nil, en.state != sent:
		case s.room > 0:
			s.room--
			s.answer(string(en.message.Event.ID), window.Ack{Stream: []byte(s.limited), Sequence: s.window.Done() + 1})
		default:
			s.answer(string(en.message.Event.ID), window.Ack{Stream: []byte(s.limited), Code: 10077, Text: "full"})
		}
	}
}

func (s *story) noteStored(stored Stored) {
	if stored.Message != nil {
		s.note("stored %s", stored.Message.Event.ID)
	}
}

var (
	errNoMetaLeader = errors.New("no meta leader")
	errDenied       = route.MarkUnreadable(errors.New("denied"))
)

func (s *story) read(name string) Reading {
	if s.failure != nil || s.streams[name] == nil {
		return Reading{Name: name, Err: cmp.Or(s.failure, route.ErrNotInAccount)}
	}
	return Reading{Name: name, Stream: s.streams[name]}
}

func (s *story) lookUp(q Question) Result {
	result := Result{Err: s.failure}
	for _, name := range q.Streams {
		result.Readings = append(result.Readings, s.read(name))
	}
	for name, stream := range s.streams {
		if s.failure == nil && stream.Overlaps(q.Pattern) {
			result.Readings = append(result.Readings, s.read(name))
		}
	}
	return result
}

// carryOut does what the sender's loops do, until they have no work left.
func (s *story) carryOut() {
	w := s.window
	for {
		for _, q := range w.ListQuestions(s.now) {
			for _, stored := range w.Resolve(q, s.lookUp(q), s.now) {
				s.noteStored(stored)
			}
		}
		for c, found := w.NextCopy(s.now); found; c, found = w.NextCopy(s.now) {
			s.replies[string(c.Message.Event.ID)] = c.Reply
			switch subject := c.Message.Subject; {
			case slices.Contains(s.vacant, subject) && s.lookUp(Question{Pattern: subject}).Readings == nil:
				w.NoResponders(c.Reply, s.now)
			case c.IsSuspect:
				s.note("send %s%s alone", c.Message.Event.ID, c.Message.ID.Append(nil, c.Suffix)[36:])
			default:
				s.note("send %s%s", c.Message.Event.ID, c.Message.ID.Append(nil, c.Suffix)[36:])
			}
		}
		s.answerByRoom()
		for w.JudgeMissingStream(len(s.streams) > 0, s.now); w.IsOldestRefused(); w.JudgeMissingStream(len(s.streams) > 0, s.now) {
			m, _ := w.Oldest()
			s.note("park %s", m.Event.ID)
			w.DropOldest()
		}
		if hasCopies, hasQuestions := w.HasWork(); !hasCopies && !hasQuestions {
			break
		}
	}
	if m, cause := w.Oldest(); cause != nil {
		if waiting := fmt.Sprintf("%s waits: %s", m.Event.ID, fault.Of(cause).What); waiting != s.waiting {
			s.waiting = waiting
			s.note("%s", waiting)
		}
	}
}
