package simulation

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/recovery"
	"outbox-relay/sink/window"
)

const (
	bound    = 12 // events that may be stored and not recorded
	inflight = 8  // events in the window
)

// relay is a process. It runs one session after the other, and this is what they leave to each other.
type relay struct {
	w       *world
	name    int
	db      *postgres // the server that it connects to
	link    *link     // to the stream's server
	landing time.Time // nothing that earlier sessions have sent lands later, as far as it knows; zero: it has not connected yet
	claims  recovery.Claims
	trial   window.Trial     // of the last session's first event
	seen    []window.Message // the tail of the stream as it was last read
	limit   int              // the largest size of a message, when it was last asked for
	asleep  time.Time        // it does nothing until then
	breaks  bool             // its session ends during or behind one of the next resyncs
	session *session         // nil: it is to begin one
	tasks   []*task          // of the session
	ended   bool             // for good
}

// session is one run of the pipeline. Its tasks share it.
type session struct {
	relay    *relay
	why      string // it has ended, and why; empty: it hasn't
	epoch    int    // that it has claimed; 0: none
	cut      int    // the walsender has ended, and sent so many changes of the log before; -1: it hasn't
	from     start
	chain    *chain
	tracker  *tracker.Tracker
	reader   reader
	recorder recorder
}

// start is where a session begins.
type start struct {
	plan       recovery.Plan
	stream     window.Stream // as its leader had it when the plan was made
	checkpoint record.Checkpoint
	batch      record.TableBatch
	found      window.Found
	unmatched  map[string]uint64 // messages that belong to no such event, but to a row, which the slot may still bring
	earlier    window.InTransit
	backlog    *backlog // the rows that are still to be listed; nil: there are none, or they are
}

// backlog is a snapshot of the pending rows, and those of them that come out of the slot, or were published.
type backlog struct {
	ids   []string
	known map[string]bool
}

// newRelay starts a process.
func (w *world) newRelay(name int, db *postgres) *relay {
	r := &relay{w: w, name: name, db: db, link: &link{}, limit: w.stream.limit}
	w.links = append(w.links, r.link)
	return r
}

func (r *relay) tell(format string, args ...any) {
	if r.w.telling {
		r.w.tell("relay %d: %s", r.name, fmt.Sprintf(format, args...))
	}
}

func (s *session) tell(format string, args ...any) { s.relay.tell(format, args...) }

// step lets the relay do the next things, unless it sleeps or is frozen.
func (r *relay) step() {
	if r.ended || r.w.now.Before(r.asleep) {
		return
	}
	if r.session == nil {
		r.session = &session{relay: r, cut: -1}
		r.tasks = []*task{r.w.spawn(r.session.run)}
	}
	if r.session.cut >= 0 && r.w.one(5) {
		r.session.why = "the walsender has ended"
	}
	struck := r.session.why != ""
	for i := 0; i < len(r.tasks) && r.session.why == ""; i++ { // a task can begin others
		if t := r.tasks[i]; !r.w.one(4) {
			t.step()
		} else if t.ready == nil { // it is not its turn, and it doesn't wait for anything
			r.w.busy = true
		}
	}
	if r.session.why != "" {
		r.tell("the session ends: %s", r.session.why)
		if !struck {
			r.linger()
		}
		r.stop()
		r.asleep = r.w.now.Add(r.w.between(100*time.Millisecond, time.Second))
	}
}

// linger lets the reader take some more steps after the chain's task has ended, in half of the cases where a task ended the
// session: its goroutines don't end at the same moment.
func (r *relay) linger() {
	if c := r.session.chain; c != nil && len(r.tasks) > 1 && r.w.one(2) {
		r.tasks[1].stop()
		c.sending = false // a resync that ends gives up its turn
		for range r.w.IntN(5) {
			r.tasks[0].step()
		}
	}
}

// stop ends the session wherever its tasks are.
func (r *relay) stop() {
	for _, t := range r.tasks {
		t.stop()
	}
	s := r.session
	if r.tasks, r.session = nil, nil; s == nil {
		return
	}
	if slot := r.db.slot; slot != nil && slot.reader == s {
		slot.reader = nil
	}
	if c := s.chain; c != nil {
		if c.window.Unanswered() {
			r.landing = r.w.now.Add(window.TransitWait)
		}
		r.trial = c.window.Trial()
	}
}

// end ends the session from one of its tasks.
func (s *session) end(format string, args ...any) {
	if s.why == "" {
		s.why = fmt.Sprintf(format, args...)
	}
	panic(over{})
}

// refuse ends the process: it stops rather than guess, and an operator has to choose.
func (s *session) refuse(err error) {
	w := s.relay.w
	// A refusal that names no event, beside messages that are consumed already, looks the same as a stranger's message.
	isUndecidable := w.mix.Consumers && strings.Contains(err.Error(), "was stored there or refused")
	if !w.mix.Asks && !isUndecidable {
		w.fail("the relay gives up: %s", err)
	}
	w.truth.asked = true
	w.rare["a relay asked its operator"]++
	s.end("%s", err)
}

// query runs a statement. The connection may be lost before it, and its answer behind it.
func (s *session) query(t *task, statement func(p *postgres)) {
	t.rest()
	p := s.relay.db
	if p.down {
		s.end("Postgres has failed")
	}
	statement(p)
	if s.relay.w.truth.mute > 0 {
		s.relay.w.truth.mute--
		s.relay.w.rare["the answer of Postgres was lost"]++
		s.end("the answer of Postgres is lost")
	}
}

// claimed runs a statement that does nothing once another session has claimed the checkpoint.
func (s *session) claimed(t *task, statement func(p *postgres)) {
	s.query(t, func(p *postgres) {
		if p.own.epoch != s.epoch {
			s.relay.w.rare["a relay was superseded"]++
			s.end("another relay has taken over")
		}
		statement(p)
	})
}

// change changes the checkpoint.
func (s *session) change(t *task, change func(*record.Checkpoint)) {
	s.claimed(t, func(p *postgres) {
		cp := *p.own.checkpoint
		change(&cp)
		p.own.checkpoint = &cp
	})
}

// behind returns the place of the first change that a slot brings which is confirmed up to there: transactions that
// end behind it.
func (p *postgres) behind(confirmed pglogrepl.LSN) int {
	place := len(p.log)
	for place > 0 && p.log[place-1].at.Commit >= confirmed {
		place--
	}
	return place
}

// receive returns the next change that the walsender sends, and the place behind it; nil: there is none at present.
// Once the walsender has ended, what it has sent is still read.
func (s *session) receive(place int) (*change, int) {
	p := s.relay.db
	for ; place < len(p.log) && (s.cut < 0 || place < s.cut); place++ {
		if c := &p.log[place]; !c.missed {
			return c, place + 1
		}
	}
	if s.cut >= 0 || p.down {
		s.end("the walsender has ended")
	}
	return nil, place
}

// info asks the stream's leader for its state. Much can happen before the answer is here. A link that is cut meanwhile
// costs another attempt.
func (r *relay) info(t *task) window.Stream {
	for {
		t.rest()
		s, link := &r.w.stream, r.link
		answer := window.Stream{Name: streamName, Last: s.reported(r.w.now), Replicated: r.w.mix.Replicas, Shared: r.w.mix.Shared, Servers: fmt.Sprint("n", s.leader)}
		limit, owner := s.limit, s.owner
		for r.w.land(behindInfo); r.w.one(3); {
			t.rest()
		}
		if owner != r.db.server.SystemID && owner != "" {
			r.ended = true
			r.session.end("the stream belongs to the relay of cluster %s", owner)
		}
		if link == r.link {
			r.limit = limit
			return answer
		}
	}
}

// tail reads the messages behind a sequence, one by one, up to another. What is gone since it was last read is as it
// was then. If the stream has forgotten its end meanwhile, the session ends.
func (r *relay) tail(t *task, after, last uint64) (tail []window.Message) {
	for n := after + 1; n <= last; n++ {
		tail = window.Append(tail, r.w.stream.read(n, r.seen))
		for r.w.now.Before(r.link.held) && len(r.link.back) > 0 && !r.w.one(4) {
			r.link.answer()
		}
		if r.w.one(8) {
			r.w.land(behindGet)
			t.rest()
		}
	}
	if last > after && r.w.stream.read(last, nil).Gone && r.info(t).Last < last {
		r.session.end("the stream has forgotten its end")
	}
	r.seen = slices.Clone(tail)
	return tail
}
