package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/sink/window"
)

// Fault is something that can strike at any moment. Not all are faults of somebody: a retry is one, too.
type Fault struct {
	Name   string
	strike func(w *world, r *relay) // r is the relay that it is about
}

// strike is a fault that is planned.
type strike struct {
	fault  Fault
	number int  // by which it can be left out
	after  int  // how many events are committed before
	steps  int  // that pass then, at most
	keen   bool // it strikes at once while publishes of its relay are on their way
	relay  int
}

// planFaults draws what strikes, and when.
func (w *world) planFaults(without uint64) {
	for n := range w.mix.Faults - w.IntN(w.mix.Faults/3+1) {
		s := strike{w.mix.Kinds[w.IntN(len(w.mix.Kinds))], n, w.IntN(w.mix.Events + 1), w.IntN(60), !w.one(4), w.IntN(max(1, w.mix.Relays))}
		if without>>n&1 == 0 {
			w.plan = append(w.plan, s)
		}
	}
	slices.SortStableFunc(w.plan, func(a, b strike) int { return cmp.Compare(a.after, b.after) })
}

// strikeDue continues the running script, or lets the next fault strike if it is due.
func (w *world) strikeDue() {
	if w.script != nil {
		w.script.step()
		return
	}
	if len(w.plan) == 0 || w.plan[0].after > w.committed {
		return
	}
	next := &w.plan[0]
	r, f := w.relays[next.relay], next.fault
	if next.steps > 0 && !(next.keen && len(r.link.out) > 2) {
		next.steps--
		w.busy = true
		return
	}
	w.plan = w.plan[1:]
	w.truth.struck++
	w.busy = true
	w.tell("%s (relay %d)", f.Name, r.name)
	f.strike(w, r)
}

// What strikes relays.
var (
	killed = Fault{"a relay is killed", func(w *world, r *relay) { w.kill(r) }}
	frozen = Fault{"a relay is frozen", func(w *world, r *relay) {
		r.asleep = w.now.Add(w.between(0, 20*time.Second))
		loseWalsender(r)
	}}
	walsenderEnds = Fault{"a walsender ends", func(_ *world, r *relay) { loseWalsender(r) }}
	answerLost    = Fault{"the next answer of Postgres is lost", func(w *world, _ *relay) { w.truth.mute++ }}
)

// kill ends a process, and returns the one that starts in its place.
func (w *world) kill(r *relay) *relay {
	w.cutLink(r)
	r.stop()
	next := w.newRelay(r.name, r.db)
	next.asleep = w.now.Add(w.between(0, time.Second))
	w.relays[slices.Index(w.relays, r)] = next
	return next
}

// loseWalsender lets Postgres end the relay's walsender. Another relay can have the slot then, and the connection on
// which outcomes are recorded still works.
func loseWalsender(r *relay) {
	if slot := r.db.slot; r.session != nil && slot != nil && slot.reader == r.session {
		slot.reader, r.session.cut = nil, len(r.db.log)
	}
}

// What strikes links and the stream.
var (
	linkCut = Fault{"a link is cut", func(w *world, r *relay) { w.cutLink(r) }}
	stalled = Fault{"publishes stall, and nothing else", func(w *world, r *relay) {
		r.link.until, r.link.arrived = w.now.Add(w.between(0, 9*time.Second)), w.one(2)
	}}
	acksLost = Fault{"answers of the stream are lost", func(w *world, r *relay) {
		r.link.back = slices.DeleteFunc(r.link.back, func(func()) bool { return w.one(2) })
	}}
	acksHeld      = Fault{"answers come right behind a look at a message", func(w *world, r *relay) { r.link.held = w.now.Add(w.between(0, 9*time.Second)) }}
	breaks        = Fault{"the session is to end behind a resync", func(_ *world, r *relay) { r.breaks = true }}
	nobodyListens = Fault{"nobody listens for a publish", func(_ *world, r *relay) {
		if out := r.link.out; len(out) > 0 {
			p := out[0]
			r.link.out = out[1:]
			r.link.back = append(r.link.back, func() { p.from.answer(p, window.Ack{Code: unavailable}) })
		}
	}}
	otherAnswers = Fault{"another stream answers, too", func(_ *world, r *relay) {
		if out := r.link.out; len(out) > 0 {
			p := out[0]
			r.link.back = append(r.link.back, func() { p.from.answer(p, window.Ack{Stream: []byte("OTHER"), Sequence: p.after + 1}) })
		}
	}}
	diskFull  = Fault{"the server can't store some messages, and doesn't say so", func(w *world, _ *relay) { w.stream.silent += 1 + w.IntN(3) }}
	newLeader = Fault{"the stream has a new leader, which is behind", func(w *world, r *relay) {
		w.stream.leader++
		w.stream.behind, w.stream.caughtUp = uint64(w.IntN(4)), w.now.Add(w.between(0, 8*time.Second))
		acksLost.strike(w, r)
	}}
	forgets = Fault{"the stream forgets what it acknowledged lately", func(w *world, _ *relay) {
		s, since := &w.stream, w.now.Add(-w.between(0, syncInterval))
		for len(s.messages) > 0 && s.messages[len(s.messages)-1].at.After(since) {
			s.messages = s.messages[:len(s.messages)-1]
		}
		for _, r := range w.relays {
			w.cutLink(r)
		}
	}}
	purged  = Fault{"the stream is purged", func(w *world, _ *relay) { w.consume(len(w.stream.messages) + 1) }}
	lowered = Fault{"the stream takes smaller messages", func(w *world, _ *relay) { w.stream.limit = 1 }}
	raised  = Fault{"the stream takes larger messages", func(w *world, _ *relay) { w.stream.limit = 3 }}
	others  = Fault{"others publish on the relay's subjects", func(w *world, _ *relay) { w.foreign("") }}
	apart   = Fault{"others publish on a subject of their own", func(w *world, _ *relay) { w.foreign("audit.login") }}
)

// syncInterval is how often the stream's server writes what it has acknowledged to disk.
const syncInterval = 5 * time.Second

// foreign stores a message of others.
func (w *world) foreign(subject string) {
	m := message{id: fmt.Sprint("x", w.stream.last()), other: subject, at: w.now}
	if subject == "" && w.one(2) {
		m.stranger = "events.user.seen"
	}
	w.stream.messages = append(w.stream.messages, m)
	w.truth.foreign = true
}

// What strikes Postgres.
var (
	slotGone = Fault{"the slot is lost", func(w *world, _ *relay) {
		if s := w.postgres.slot; s != nil && w.postgres.own.checkpoint.Phase != record.Creating {
			if s.reader != nil {
				s.reader.cut = len(w.postgres.log)
			}
			if s.reader, s.lost = nil, "it was invalidated"; w.one(2) {
				w.postgres.slot = nil
			}
		}
	}}
	crash = Fault{"Postgres crashes, and its slot goes back", func(w *world, _ *relay) {
		if s := w.postgres.slot; s != nil {
			s.confirmed = s.saved
		}
		for _, r := range w.relays {
			if r.db == w.postgres && r.session != nil {
				r.session.why = "Postgres has crashed"
			}
		}
	}}
	republished = Fault{"the table leaves the publication for a moment", func(w *world, _ *relay) {
		w.postgres.publication |= 1
	}}
	failover = Fault{"the standby is promoted", func(w *world, _ *relay) {
		if w.standby != nil {
			w.promote(w.standby)
		}
	}}
	moved = Fault{"the outbox moves to another cluster", func(w *world, r *relay) {
		if cp := w.postgres.own.checkpoint; cp == nil || cp.SystemID != w.postgres.server.SystemID { // it is moving, or was never used
			return
		}
		to := w.postgres.copy()
		to.server.SystemID += "'"
		to.slot, w.postgres, w.standby = nil, to, nil
		w.relays = append(w.relays, w.newRelay(len(w.relays)+1, to))
	}}
)

// promote lets the primary fail, and a standby take its place.
func (w *world) promote(to *postgres) {
	w.postgres.down = true
	w.beginTimeline(to)
	for _, r := range w.relays {
		r.db = to
		if r.session != nil {
			r.session.why = "Postgres has failed"
		}
	}
}

// beginTimeline makes a standby the primary. The slot may be one that was copied to it, or is missing, or
// was confirmed up to a later LSN than the checkpoint there says.
func (w *world) beginTimeline(to *postgres) {
	was := w.postgres
	w.replacePrimary(to)
	to.server.Timeline, to.server.Left = to.server.Timeline+1, to.wal
	switch {
	case to.slot == nil || w.one(4):
		to.slot = nil
	case w.one(2) && was.slot != nil:
		to.slot.confirmed = min(was.slot.confirmed, to.wal)
	}
}

// replacePrimary moves the applications to an older copy of the primary. The later transactions are lost.
func (w *world) replacePrimary(to *postgres) {
	for _, r := range w.postgres.rows[len(to.rows):] {
		w.truth.lost[r.id] = true
	}
	w.postgres, w.standby = to, nil
}

// What people ask for.
var (
	retried = Fault{"failed rows are retried", func(w *world, _ *relay) {
		var q event.Request
		for i := range w.postgres.rows {
			if r := &w.postgres.rows[i]; r.status == "failed" && !r.emitted && len(q.IDs) < 5 {
				r.status = "pending"
				r.attempts++
				q.IDs, q.Attempts = append(q.IDs, r.id), append(q.Attempts, r.attempts)
			}
		}
		if len(q.IDs) > 0 {
			w.ask(q)
		}
	}}
	replayed = Fault{"published rows are replayed", func(w *world, _ *relay) {
		q := event.Request{Run: fmt.Sprint("r", len(w.truth.runs))}
		for _, r := range w.postgres.rows {
			if r.status == "published" && !r.deleted && !r.emitted && len(q.IDs) < 5 && w.one(3) {
				q.IDs = append(q.IDs, r.id)
			}
		}
		if len(q.IDs) > 0 {
			w.truth.runs = append(w.truth.runs, q)
			w.ask(q)
		}
	}}
)
