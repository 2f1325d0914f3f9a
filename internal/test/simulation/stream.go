package simulation

import (
	"fmt"
	"slices"
	"time"

	"outbox-relay/sink/window"
)

const streamName = "EVENTS"

// stream is a JetStream stream. The message with sequence n is at n-1.
type stream struct {
	messages []message
	owner    string    // the cluster whose relay publishes to it
	leader   int       // counts its leaders
	behind   uint64    // how many messages a new leader doesn't report yet
	caughtUp time.Time // it does from then on
	limit    int       // the largest size of a message
	silent   int       // so many of the next messages are neither stored nor answered
}

type message struct {
	id       string
	other    string // a subject that no relay uses; empty: it has one of the events'
	stranger string // its subject, if its headers show that no relay has sent it
	gone     bool
	evidence window.Evidence
	at       time.Time
}

func (s *stream) last() uint64 { return uint64(len(s.messages)) }

// reported returns the last sequence that the leader reports.
func (s *stream) reported(now time.Time) uint64 {
	if now.Before(s.caughtUp) {
		return s.last() - min(s.behind, s.last())
	}
	return s.last()
}

// read returns the message at a sequence. One that is gone is as it was in the tail that was read last.
func (s *stream) read(sequence uint64, seen []window.Message) window.Message {
	if sequence <= s.last() {
		if m := s.messages[sequence-1]; !m.gone {
			return window.Message{Sequence: sequence, ID: m.id, Other: m.other, Stranger: m.stranger, Payload: m.evidence.Payload, Commit: m.evidence.Commit}
		}
	}
	if was := window.At(seen, sequence); was != nil {
		return window.Message{Sequence: sequence, ID: was.ID, Gone: was.Gone, Other: was.Other, Stranger: was.Stranger, Payload: was.Payload, Commit: was.Commit}
	}
	return window.Message{Sequence: sequence, Gone: true}
}

// packet is a publish on its way. Its size is that of the event; one that is larger than any link takes cuts the
// link.
type packet struct {
	id       string
	after    uint64
	size     int
	evidence window.Evidence
	from     *chain
	reply    window.Reply
	probe    *bool // set once it is answered; nil: it is an event
	sent     time.Time
}

// uncarried is the size that a server on the way does not take: it closes the link instead.
const uncarried = 9

// publish stores a message, or refuses it, as nats-server does. It may also say nothing. Which check comes first
// depends on the release, and on the replicas.
func (w *world) publish(p packet) (a window.Ack, answered bool) {
	s := &w.stream
	a.Stream = []byte(streamName)
	large := p.size > s.limit
	switch last := s.last(); {
	case s.silent > 0 && p.probe == nil:
		s.silent--
		w.tell("%s is neither stored nor answered", p.id)
		return a, false
	case large && w.one(2):
		a.Code, a.Text = 10054, "message size exceeds maximum allowed"
	case s.duplicate(p.id, w.now.Add(-w.mix.Duplicates)) > 0:
		a.Sequence, a.Duplicate = s.duplicate(p.id, w.now.Add(-w.mix.Duplicates)), true
		w.tell("%s is a duplicate of %d", p.id, a.Sequence)
	case p.after != last:
		w.tell("%s is refused behind %d: the stream ends at %d", p.id, p.after, last)
		a.Code, a.Text = 10071, fmt.Sprint("wrong last sequence: ", last)
	case large:
		a.Code, a.Text = 10054, "message size exceeds maximum allowed"
	default:
		s.messages = append(s.messages, message{id: p.id, evidence: p.evidence, at: w.now})
		a.Sequence = last + 1
		w.tell("%s is stored at %d", p.id, a.Sequence)
	}
	return a, true
}

// overtakes reports whether an answer may come before those to earlier messages. Where the stream has replicas, only
// what is stored has to wait for them.
func (w *world) overtakes(a window.Ack) bool { return w.mix.Replicas && a.Code != 0 }

// duplicate returns where a message with the id was stored since then; 0: nowhere.
func (s *stream) duplicate(id string, since time.Time) uint64 {
	for i := len(s.messages) - 1; i >= 0 && s.messages[i].at.After(since); i-- {
		if s.messages[i].id == id {
			return uint64(i + 1)
		}
	}
	return 0
}

// consume takes messages out of the stream, from the first one on.
func (w *world) consume(n int) {
	for i := range w.stream.messages {
		if m := &w.stream.messages[i]; !m.gone {
			if m.gone = true; n == 1 {
				return
			}
			n--
		}
	}
}

// link is a connection to the stream's server. What was written on one that was cut may land later.
type link struct {
	out     []packet
	back    []func()
	cut     bool
	lands   moment    // when what is left on it lands, if it was cut
	until   time.Time // nothing lands before; on a link that was cut, the rest lands then at the latest
	arrived bool      // the server has what is in out, and hasn't looked at it
	held    time.Time // answers wait until then, or until the relay looks at a message
}

// moment is right behind something that a relay does, which is when a late copy does most harm.
type moment int

const (
	sometime moment = iota
	behindInfo
	behindGet
	behindPublish
	moments
)

// cutLink cuts the relay's link, and makes a new one. What was written last may be lost.
func (w *world) cutLink(r *relay) {
	l := r.link
	l.cut, l.back = true, nil
	l.out = l.out[:w.IntN(len(l.out)+1)]
	l.lands, l.until = moment(w.IntN(int(moments))), w.now.Add(w.between(0, 8*time.Second))
	r.link = &link{}
	w.links = append(w.links, r.link)
	if s := r.session; s != nil && s.chain != nil {
		s.chain.disconnected()
	}
}

// land lets copies land that have waited for this moment.
func (w *world) land(at moment) {
	for _, l := range w.links {
		if l.cut && l.lands == at && len(l.out) > 0 && !w.one(4) {
			w.rare["copies landed right behind "+[...]string{"", "a look at the stream", "a look at a message", "a publish"}[at]]++
			for n := 1 + w.IntN(len(l.out)); n > 0 && len(l.out) > 0; n-- {
				w.arrive(l)
			}
		}
	}
}

// arrive brings the first packet of a link to the stream, and its answer onto the way back.
func (w *world) arrive(l *link) {
	p := l.out[0]
	l.out = l.out[1:]
	w.busy = true
	if p.size == uncarried {
		w.tell("a server on the way closes the link because of %s", p.id)
		l.out = nil
		if r := p.from.session.relay; r.link == l {
			w.cutLink(r)
		}
		return
	}
	a, answered := w.publish(p)
	if !answered || l.cut {
		return
	}
	place := len(l.back)
	if w.overtakes(a) {
		place = w.IntN(place + 1)
	}
	l.back = slices.Insert(l.back, place, func() { p.from.answer(p, a) })
}

// answer brings the first answer back.
func (l *link) answer() {
	answer := l.back[0]
	l.back = l.back[1:]
	answer()
}

// deliver brings packets to the stream, and answers back.
func (w *world) deliver() {
	for i := 0; i < len(w.links); i++ { // a link can be added meanwhile
		l := w.links[i]
		w.busy = w.busy || len(l.back) > 0 || len(l.out) > 0 && !w.now.Before(l.until)
		for len(l.out) > 0 && !w.now.Before(l.until) && !w.one(3) {
			if w.arrive(l); !l.cut {
				w.land(behindPublish)
			}
		}
		for len(l.back) > 0 && !w.now.Before(l.held) && !w.one(3) {
			w.busy = true
			l.answer()
		}
	}
	w.links = slices.DeleteFunc(w.links, func(l *link) bool { return l.cut && len(l.out) == 0 })
}

// underway returns how many publishes haven't landed.
func (w *world) underway() (n int) {
	for _, l := range w.links {
		n += len(l.out)
	}
	return n
}
