package window

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
)

// TestStories drives a window by the stories in testdata, a file each: what happens, and
// behind ---- what the window wants then. -rewrite writes what it wants into the files.
//
//	window last=10 [foreign] [replicated] [shared] [messages=4] [earlier=3 end=100] [shifted]
//	                    a window behind message 10, at time 0, long after anything was heard
//	push 1..3 [size=9]  events e1 to e3; event eN has index N-1 and commits at 10*N
//	ack 11              the stream's answer on the shared subject; for e2 by its name: ack e2 12
//	refuse wrong        the same, of the sequence; "large": of the size; "full": for another cause
//	        of=0        an answer to a copy of round 0, instead of the latest
//	        duplicate, stream=OTHERS, domain=hub
//	no-answer [e2]      what came is none of the stream's answers
//	pass-over 3         e3 is not to be sent
//	configure [shared]  the stream's subjects were edited
//	disconnect, reconnect, wait 10s
//	slow                from now on what is sent stays on its way, until "arrive"
//	quiet               how long the window waits before the stream is read
//	resync - e2 ?       what the chain does when it is broken; behind the last message that is
//	                    accounted for the stream has one that is gone, e2, and one of others;
//	                    ! is one of others on a subject of their own.
//	                    limit=9: no larger event fits any more. recreated, behind=2, leader=node2:
//	                    what else the leader may say
//	ahead last=9        what it does first if others are quick: the stream ends with message 9
//	stop                the session ends: nothing more is sent again
//	look !              what the chain does now and then while nothing is in flight
//	suspect             the first event, if it has failed alone
//	cut e1              nothing got through behind e1, which was sent alone
//	show                what is known of each event
func TestStories(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		s := &story{}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			s.out.Reset()
			if err := s.run(d); err != nil {
				d.Fatalf(t, "%v", err)
			}
			return s.out.String()
		})
	})
}

// story is the owner of a window that writes down what the window wants.
type story struct {
	w      *Window
	now    time.Time
	slow   time.Time // what is sent later is on its way; zero: everything arrives at once
	out    strings.Builder
	limit  int // of an event's size; 0: none
	broken bool
	again  bool // events are to be sent again, from this number on
	from   uint64
}

const storyStream = "EVENTS"

func (s *story) say(format string, args ...any) { fmt.Fprintf(&s.out, format+"\n", args...) }

func (s *story) run(d *datadriven.TestData) error {
	commands := map[string]func(*datadriven.TestData) error{
		"window": s.begin, "push": s.push, "ack": s.ack, "refuse": s.refuse, "no-answer": s.noAnswer,
		"disconnect": s.disconnect, "reconnect": s.reconnect, "wait": s.wait, "resync": s.resync, "show": s.show,
		"pass-over": s.passOver, "cut": s.cut, "suspect": s.suspect, "look": s.look, "ahead": s.ahead,
		"slow": s.slowDown, "arrive": s.arrive, "quiet": s.quiet, "stop": s.stop, "configure": s.configure,
	}
	command := commands[d.Cmd]
	if command == nil {
		return fmt.Errorf("no command %q", d.Cmd)
	}
	if err := command(d); err != nil {
		return err
	}
	s.carryOut()
	return nil
}

// carryOut prints what the window wants after each call.
func (s *story) carryOut() {
	for e := range s.w.Stored {
		s.say("stored %s at %d%s", e.Event.ID, e.Sequence, map[bool]string{true: "", false: ", no place for a checkpoint"}[e.Divides])
	}
	state, why := s.w.State()
	if state == Broken && !s.broken {
		s.say("broken, %s: %v", why.Reason, why)
	}
	s.broken = state == Broken
	if s.again {
		s.sendRest()
	}
}

// number reads key=N; without it, it returns otherwise.
func number(d *datadriven.TestData, key string, otherwise int) int {
	for _, arg := range d.CmdArgs {
		if arg.Key == key && len(arg.Vals) == 1 {
			if n, err := strconv.Atoi(arg.Vals[0]); err == nil {
				return n
			}
		}
	}
	return otherwise
}

func word(d *datadriven.TestData, key, otherwise string) string {
	for _, arg := range d.CmdArgs {
		if arg.Key == key && len(arg.Vals) == 1 {
			return arg.Vals[0]
		}
	}
	return otherwise
}

func (s *story) configure(d *datadriven.TestData) error {
	stream := s.w.origin.Stream
	stream.Shared = d.HasArg("shared")
	s.w.Configure(stream)
	return nil
}

func (s *story) begin(d *datadriven.TestData) error {
	s.now = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	s.broken, s.limit, s.again, s.slow = false, 0, false, time.Time{}
	s.w = New(Origin{
		Stream:  Stream{Name: storyStream, Last: uint64(number(d, "last", 0)), Replicated: d.HasArg("replicated"), Servers: "node1", Shared: d.HasArg("shared")},
		Foreign: d.HasArg("foreign"), Shifted: d.HasArg("shifted"), Others: word(d, "others", ""),
		InTransit: InTransit{Events: number(d, "earlier", 0), End: pglogrepl.LSN(number(d, "end", 0)), Until: s.now.Add(TransitWait)},
		Limits:    Limits{Messages: number(d, "messages", 100), Bytes: number(d, "bytes", 1<<20)},
	})
	s.w.Start(s.now)
	return nil
}

// storyEvent is event eN; its payload makes it as large as asked for.
func storyEvent(n, size int) *event.Event {
	id := fmt.Appendf(nil, "e%d", n)
	return &event.Event{ID: id, Payload: make([]byte, max(0, size-len(id))), Position: event.Position{Commit: pglogrepl.LSN(10 * n), Ordinal: 1}}
}

func (s *story) push(d *datadriven.TestData) error {
	from, to, many := strings.Cut(d.CmdArgs[0].Key, "..")
	first, err := strconv.Atoi(from)
	last := first
	if many && err == nil {
		last, err = strconv.Atoi(to)
	}
	if err != nil {
		return err
	}
	for n := first; n <= last; n++ {
		e := storyEvent(n, number(d, "size", 2))
		if !s.w.Admit(e.Size(), s.now) {
			s.say("no room for %s", e.ID)
			return nil
		}
		s.send(string(e.ID), s.w.Push(uint64(n-1), e, e.Size(), s.now))
	}
	return nil
}

func (s *story) send(id string, c Copy) {
	s.say("send %s to %d%s", id, c.Sequence, map[bool]string{true: ", answered by name", false: ""}[c.Reply.Named])
}

// to reads what an answer is to, and the sequence that it names.
func (s *story) to(d *datadriven.TestData) (to Reply, sequence uint64) {
	to.Round = uint64(number(d, "of", int(s.w.round)))
	for _, arg := range d.CmdArgs {
		if n, err := strconv.ParseUint(arg.Key, 10, 64); err == nil {
			sequence = n
		}
		if id, ok := strings.CutPrefix(arg.Key, "e"); ok && len(arg.Vals) == 0 {
			n, _ := strconv.Atoi(id)
			to.Named, to.Number = true, s.numberOf(fmt.Sprint("e", n))
		}
	}
	return to, sequence
}

// numberOf is the number of the event in the window; of one that is not there, one past the last.
func (s *story) numberOf(id string) uint64 {
	for n := s.w.queue.head; n < s.w.queue.tail; n++ {
		if string(s.w.queue.at(n).event.ID) == id {
			return n
		}
	}
	return s.w.queue.tail
}

func (s *story) ack(d *datadriven.TestData) error {
	to, sequence := s.to(d)
	s.w.Answer(to, Ack{Stream: []byte(word(d, "stream", storyStream)), Domain: []byte(word(d, "domain", "")), Sequence: sequence, Duplicate: d.HasArg("duplicate")}, s.now)
	return nil
}

func (s *story) refuse(d *datadriven.TestData) error {
	to, _ := s.to(d)
	a := Ack{Stream: []byte(storyStream)}
	switch {
	case d.HasArg("wrong"):
		a.Code, a.Text = codeWrongLastSequence, "wrong last sequence"
	case d.HasArg("large"):
		a.Code, a.Text = 10054, "message size exceeds maximum allowed"
	default:
		a.Code, a.Text = 10077, "maximum messages exceeded"
	}
	s.w.Answer(to, a, s.now)
	return nil
}

func (s *story) noAnswer(d *datadriven.TestData) error {
	to, _ := s.to(d)
	s.w.NoAnswer(to, Unanswered, errors.New("no responders"))
	return nil
}

func (s *story) passOver(d *datadriven.TestData) error {
	n, err := strconv.Atoi(d.CmdArgs[0].Key)
	if s.w.PassedOver(uint64(n-1), storyEvent(n, 0).Position.Commit, s.now) {
		s.say("the outcome of e%d waits until the window is open", n)
	}
	return err
}

func (s *story) disconnect(*datadriven.TestData) error {
	s.w.Break(Disconnected, errors.New("connection lost"))
	return nil
}

func (s *story) reconnect(*datadriven.TestData) error {
	s.w.Reconnected(s.now)
	return nil
}

func (s *story) wait(d *datadriven.TestData) error {
	pause, err := time.ParseDuration(d.CmdArgs[0].Key)
	s.now = s.now.Add(pause)
	s.w.Tick(s.now, s.arrived())
	return err
}

func (s *story) slowDown(*datadriven.TestData) error {
	s.slow = s.now
	s.now = s.now.Add(time.Millisecond)
	return nil
}

func (s *story) stop(*datadriven.TestData) error {
	s.again = false
	return nil
}

func (s *story) arrive(*datadriven.TestData) error {
	s.slow = time.Time{}
	return nil
}

func (s *story) quiet(*datadriven.TestData) error {
	s.say("quiet in %s", s.w.Quiet(s.now, s.arrived()))
	return nil
}

func (s *story) arrived() time.Time {
	if s.slow.IsZero() {
		return s.now
	}
	return s.slow
}

// readTail reads the messages behind a sequence.
func readTail(d *datadriven.TestData, after uint64) (tail []Message) {
	for _, arg := range d.CmdArgs {
		m := Message{Sequence: after + 1 + uint64(len(tail)), ID: arg.Key}
		switch {
		case len(arg.Vals) > 0 || arg.Key == "recreated":
			continue
		case arg.Key == "-":
			m.ID, m.Gone = "", true
		case arg.Key == "?":
			m.ID = "of others"
		case arg.Key == "!":
			m.ID, m.Other = "e1", "audit.login"
		case strings.HasSuffix(arg.Key, "-other"):
			m.ID, m.Payload = strings.TrimSuffix(arg.Key, "-other"), DigestOf([]byte("another payload"))
		}
		tail = append(tail, m)
	}
	return tail
}

// look does what the chain does while nothing is in flight.
func (s *story) look(d *datadriven.TestData) error {
	after, _ := s.w.Unaccounted()
	tail := readTail(d, after)
	v, err := s.w.Match(s.w.origin.Stream, tail)
	if err != nil {
		return err
	}
	s.w.Accept(v, after+uint64(len(tail)), s.now)
	s.say("others: %d on %s", v.Found.Others.Messages, v.Found.Others.Subject)
	return nil
}

func (s *story) ahead(d *datadriven.TestData) error {
	if n, e := s.w.Ahead(s.now); e != nil {
		s.send(string(e.ID), s.w.PlaceAhead(n, uint64(number(d, "last", 0)), s.now))
	}
	return nil
}

func (s *story) cut(d *datadriven.TestData) error {
	s.w.Cut(d.CmdArgs[0].Key)
	return nil
}

func (s *story) suspect(*datadriven.TestData) error {
	if e := s.w.Suspect(); e != nil {
		s.say("%s", e.ID)
	}
	return nil
}

// resync does what the chain does: see sink.Chain.
func (s *story) resync(d *datadriven.TestData) error {
	after, _ := s.w.Unaccounted()
	s.limit = number(d, "limit", s.limit)
	tail := readTail(d, after)
	if left := s.w.Quiet(s.now, s.arrived()); left > 0 {
		s.say("waited %s", left)
		s.now = s.now.Add(left)
		if left = s.w.Quiet(s.now, s.arrived()); left != 0 {
			return fmt.Errorf("not quiet for another %s", left)
		}
	}
	looked := s.now
	stream := Stream{Name: storyStream, Last: after + uint64(len(tail)) - uint64(number(d, "behind", 0)), Replicated: s.w.origin.Stream.Replicated, Servers: word(d, "leader", s.w.origin.Stream.Servers)}
	stream.Shared = s.w.origin.Stream.Shared
	if d.HasArg("recreated") {
		stream.Created = s.now
	}
	if err := s.w.Check(stream, s.w.Acknowledged(), s.now); err != nil {
		s.say("%v", err)
		return nil
	}
	_, before := s.w.State()
	v, err := s.w.Match(stream, tail)
	if v.Foreign {
		s.say("messages of others: %d", v.Found.Lost)
	}
	switch {
	case err != nil:
		s.say("%v", err)
		return nil
	case v.Late:
		s.say("late copies get their time")
		return nil
	}
	if _, why := s.w.State(); before != nil && why.Reason != before.Reason {
		s.say("in truth %s: %v", why.Reason, why)
	}
	if o := s.w.Accept(v, stream.Last, looked); o != nil {
		s.say("%s was overtaken by %s", o.First.ID, o.Last.ID)
	}
	s.carryOut()
	return s.sendAgain(stream)
}

func (s *story) sendAgain(stream Stream) error {
	for {
		r, refused := s.w.Refused()
		if !refused {
			break
		}
		if r.Late {
			s.say("late copies get their time")
			return nil
		}
		s.say("rejected %s: %s", r.Event.ID, r.Reason)
		s.w.Drop(r.Index)
		s.carryOut()
	}
	s.w.SendAgain(stream)
	s.broken, s.again, s.from = false, true, 0
	return nil
}

// sendRest sends again what may be sent now.
func (s *story) sendRest() {
	n, e, wait := s.w.Next(s.from)
	for ; e != nil; n, e, wait = s.w.Next(s.from) {
		if s.limit > 0 && e.Size() > s.limit {
			s.w.Unfit(n, fmt.Errorf("%s is too large", e.ID))
			break
		}
		s.send(string(e.ID), s.w.PlaceAgain(n, s.now))
		s.from = n + 1
	}
	s.again = wait
}

func (s *story) show(*datadriven.TestData) error {
	for i, c := range s.w.candidates(nil) {
		en := s.w.queue.at(s.w.queue.head + uint64(i))
		s.say("%s: %d unanswered%s%s%s", c.ID, en.copies, map[bool]string{true: ", may be stored"}[c.Maybe], map[bool]string{true: ", in doubt"}[c.Doubtful],
			map[bool]string{true: ", stored"}[en.stored])
	}
	s.say("accounted for up to %d; %d unanswered", s.w.accounted, s.w.unanswered)
	return nil
}
