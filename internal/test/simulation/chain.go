package simulation

import (
	"errors"
	"fmt"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/sink/window"
)

// chain is what sink.Chain is: it carries out what the window decides.
type chain struct {
	session *session
	window  *window.Window
	sending bool // somebody builds and sends messages, or a resync does
	back    bool // the connection is back, so that a resync needn't wait any longer
}

func newChain(s *session) *chain {
	from := &s.from
	cp := &from.checkpoint
	return &chain{session: s, window: window.New(window.Origin{Stream: from.stream, Foreign: cp.Foreign, Others: cp.Others, Trial: s.relay.trial,
		InTransit: from.earlier, Shifted: from.found.Shifted(), Limits: window.Limits{Messages: inflight, Bytes: 1 << 10}})}
}

// run takes the answers and repairs whatever interrupts publishing.
func (c *chain) run(t *task) {
	w := t.w
	t.rest()
	c.window.Start(w.now)
	for look := w.now.Add(30 * time.Second); ; {
		tick := w.now.Add(time.Second)
		t.until(func() bool { return c.broken() || !w.now.Before(tick) })
		c.window.Tick(w.now, c.arrived())
		switch {
		case c.broken():
			c.resync(t)
		case !w.now.Before(look):
			c.lookAround(t)
			look = w.now.Add(30 * time.Second)
		}
	}
}

func (c *chain) broken() bool {
	state, _ := c.window.State()
	return state == window.Broken
}

// open reports whether events can be sent, or will be once others are answered.
func (c *chain) open() bool {
	state, _ := c.window.State()
	return state == window.Sending || state == window.Alone
}

// arrived returns since when everything that was sent has arrived at the server.
func (c *chain) arrived() time.Time {
	w, l := c.session.relay.w, c.session.relay.link
	if l.arrived || len(l.out) == 0 {
		return w.now
	}
	return l.out[0].sent
}

// publish sends the event once it may be sent. It returns why the event can't be, if earlier sessions have found that
// out.
func (c *chain) publish(t *task, index uint64, e *event.Event) (condemned string) {
	t.until(func() bool { return !c.sending && c.window.Admit(e.Size(), t.w.now) })
	if why := c.window.Condemned(e); why != "" {
		return why
	}
	c.send(e, c.window.Push(index, e, e.Size(), t.w.now))
	return ""
}

func (c *chain) send(e *event.Event, to window.Copy) {
	r := c.session.relay
	r.tell("sends %s to %d", e.MessageID(), to.Sequence)
	r.link.out = append(r.link.out, packet{id: e.MessageID(), after: to.Sequence - 1, size: len(e.Payload), evidence: window.EvidenceOf(e, ""), from: c, reply: to.Reply, sent: r.w.now})
}

// answer takes the stream's answer to a publish.
func (c *chain) answer(p packet, a window.Ack) {
	s := c.session
	switch {
	case p.probe != nil:
		*p.probe = true
	case s.relay.session != s: // it belongs to an earlier session
	case a.Code == unavailable:
		c.window.NoAnswer(p.reply, window.Unanswered, errors.New("no responders"))
	default:
		c.window.Answer(p.reply, a, s.relay.w.now)
		c.takeOut()
	}
}

// takeOut takes what is stored out of the window.
func (c *chain) takeOut() {
	for e := range c.window.Stored {
		c.session.stored(e)
	}
}

func (c *chain) disconnected() {
	c.window.Break(window.Disconnected, errors.New("connection lost"))
	c.window.Reconnected(c.session.relay.w.now)
	c.back = true
}

// resync finds out what the stream has, and sends the rest again.
func (c *chain) resync(t *task) {
	w := t.w
	t.until(func() bool { return !c.sending })
	c.sending = true
	for attempt := 0; !c.attempt(t); attempt++ {
		c.back = false
		end := w.now.Add(min(5*time.Second, 100*time.Millisecond<<min(attempt, 10)))
		t.until(func() bool { return c.back || !w.now.Before(end) })
	}
	c.sending = false
}

// attempt is repair, behind which the session can end.
func (c *chain) attempt(t *task) (done bool) {
	done = c.repair(t)
	c.mayBreak()
	return done
}

// mayBreak ends the session now and then, if it is to end during a resync.
func (c *chain) mayBreak() {
	if r := c.session.relay; r.breaks && r.w.one(3) {
		r.breaks = false
		c.session.end("something else has failed")
	}
}

// repair makes one attempt.
func (c *chain) repair(t *task) (done bool) {
	c.awaitQuiet(t)
	for n := 0; n < 64 && c.sendAhead(t); n++ {
		c.awaitQuiet(t)
	}
	looked := t.w.now
	acknowledged := c.window.Acknowledged()
	stream := c.session.relay.info(t)
	return c.match(t, stream, acknowledged, looked) && c.reject(t) && c.sendAgain(t, stream)
}

// awaitQuiet waits until every copy is answered, or has had its time to land.
func (c *chain) awaitQuiet(t *task) {
	t.until(func() bool { return c.window.Quiet(t.w.now, c.arrived()) == 0 })
}

// sendAhead sends an event behind whatever the stream ends with, while others are too quick for reading it first.
func (c *chain) sendAhead(t *task) (sent bool) {
	s := c.session
	if _, e := c.window.Ahead(t.w.now); e == nil {
		return false
	}
	acknowledged := c.window.Acknowledged()
	stream := s.relay.info(t)
	s.claimed(t, func(*postgres) {})
	if !c.check(stream, acknowledged) {
		return false
	}
	n, e := c.window.Ahead(t.w.now)
	if e == nil || len(e.Payload) > s.relay.limit {
		return false
	}
	t.w.rare["an event was sent before the stream was read"]++
	c.send(e, c.window.PlaceAhead(n, stream.Last, t.w.now))
	return true
}

// check ends the session if the stream has forgotten messages. It returns false if its leader may be behind.
func (c *chain) check(stream window.Stream, acknowledged uint64) bool {
	err := c.window.Check(stream, acknowledged, c.session.relay.w.now)
	if errors.Is(err, window.ErrForgotten) {
		c.session.end("%s", err)
	}
	return err == nil
}

// match compares the messages behind the last known one with the window. It returns false if that must be done again.
func (c *chain) match(t *task, stream window.Stream, acknowledged uint64, looked time.Time) bool {
	s, w := c.session, t.w
	if !c.check(stream, acknowledged) {
		return false
	}
	after, _ := c.window.Unaccounted()
	tail := s.relay.tail(t, after, stream.Last)
	v, err := c.window.Match(stream, tail)
	if v.Foreign {
		s.change(t, func(cp *record.Checkpoint) { cp.Foreign = true })
	}
	switch {
	case errors.Is(err, window.ErrUnmatched):
		w.rare["a session found messages that it had not sent"]++
		s.end("%s", err)
	case err != nil:
		s.refuse(err)
	case v.Late:
		w.rare["late copies got their time"]++
		return false
	}
	if o := v.Found.Others; o.Messages > 0 {
		s.change(t, func(cp *record.Checkpoint) { cp.Others = o.Subject })
	}
	if o := c.window.Accept(v, stream.Last, looked); o != nil {
		w.rare["events stored out of order"]++
		w.truth.overtaken = true
	}
	c.takeOut()
	return true
}

// reject parks the events at the front of the window that the stream can never take.
func (c *chain) reject(t *task) bool {
	for t.rest(); ; {
		r, refused := c.window.Refused()
		if r.Late {
			t.w.rare["late copies got their time"]++
		}
		if !refused || r.Late {
			return !refused
		}
		c.session.park(r.Index, r.Reason)
		c.session.await(t, r.Index)
		c.window.Drop(r.Index)
		c.takeOut()
	}
}

// sendAgain sends what is left of the window, the first event alone. If that event has failed alone before, something
// small goes before it and behind it, to find out whether it cuts the way to the stream.
func (c *chain) sendAgain(t *task, stream window.Stream) bool {
	suspect := ""
	if e := c.window.Suspect(); e != nil {
		if suspect = e.MessageID(); !c.probe(t) {
			return false
		}
	}
	c.window.SendAgain(stream)
	for from := uint64(0); ; {
		n, e, wait := c.window.Next(from)
		switch {
		case wait:
			next := t.w.now.Add(time.Second)
			t.until(func() bool { _, _, wait := c.window.Next(from); return !wait || !t.w.now.Before(next) })
			c.mayBreak()
			c.window.Tick(t.w.now, c.arrived())
			continue
		case e == nil:
			return !c.broken()
		case len(e.Payload) > c.session.relay.limit && len(e.Payload) != uncarried:
			c.window.Unfit(n, fmt.Errorf("no message can carry %d bytes", len(e.Payload)))
			continue
		}
		c.send(e, c.window.PlaceAgain(n, t.w.now))
		if from = n + 1; suspect != "" && !c.probe(t) {
			t.w.rare["an event cut the way to the stream"]++
			c.window.Cut(suspect)
		}
		suspect = ""
	}
}

// probe reports whether a small message gets through, which the stream must refuse.
func (c *chain) probe(t *task) bool {
	r, answered := c.session.relay, false
	link, end := r.link, t.w.now.Add(5*time.Second)
	link.out = append(link.out, packet{id: "probe", after: 1 << 60, from: c, probe: &answered, sent: t.w.now})
	t.until(func() bool { return answered || link.cut || !t.w.now.Before(end) })
	return answered
}

// lookAround finds out whether others publish while nothing is in flight.
func (c *chain) lookAround(t *task) {
	looked := t.w.now
	acknowledged := c.window.Acknowledged()
	stream := c.session.relay.info(t)
	t.until(func() bool { return !c.sending })
	c.sending = true
	defer func() { c.sending = false }()
	c.window.Configure(stream)
	events, _ := c.window.Len()
	if !c.broken() && events == 0 {
		if known, _ := c.window.Unaccounted(); stream.Last == known || c.match(t, stream, acknowledged, looked) {
			c.session.accounted(c.window)
		}
	}
	if c.window.Others(t.w.now) == "" {
		c.session.change(t, func(cp *record.Checkpoint) { cp.Others = "" })
	}
}

// unavailable is how the model says that nobody in JetStream listens.
const unavailable = 503
