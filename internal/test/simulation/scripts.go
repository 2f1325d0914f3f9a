package simulation

import (
	"slices"
	"time"
)

// script is a fault of several steps, which chance rarely puts in the order that does harm. The details of each step are
// still random. No other fault strikes while a script runs.
type script struct {
	w    *world
	task *task
}

// Faults that are scripts.
var (
	takeoverLost  = scripted("a failover loses a takeover", script.loseTakeover)
	briefTakeover = scripted("a relay takes over and crashes", script.crashAfterTakeover)
	stopRestored  = scripted("a snapshot from a clean stop is restored", script.restoreCleanStop)
)

// scripted returns a fault that starts a script.
func scripted(name string, play func(script)) Fault {
	return Fault{name, func(w *world, _ *relay) {
		w.script = w.spawn(func(t *task) {
			play(script{w, t})
			w.script = nil
		})
	}}
}

// loseTakeover lets the second relay take over, and promotes a standby that has neither its claim nor its last events.
// That relay continues on the old primary for a moment, while the first one starts on the new primary.
func (s script) loseTakeover() {
	w := s.w
	first := s.awaitIdleRelay()
	if first == nil {
		return
	}
	second := w.relays[1-slices.Index(w.relays, first)]
	if w.one(2) {
		first = w.stopCleanly(first)
	} else {
		first.stop()
	}
	first.asleep = w.now.Add(time.Hour)
	if w.one(2) {
		w.commit(1)
	}
	standby := w.postgres.copy()
	if w.one(3) {
		standby.slot = nil
	}
	w.commit(4)
	second.link.until = w.now.Add(time.Hour)
	s.await(time.Minute, func() bool { return len(second.link.out) > 0 })

	w.tell("the standby is promoted, and relay %d doesn't notice", second.name)
	w.beginTimeline(standby)
	first.db = standby
	first.asleep = w.now
	s.await(w.between(0, 5*time.Second), func() bool { return first.session != nil && first.session.chain != nil })
	second.link.until = w.now
	s.await(3*time.Second, func() bool { return len(second.link.out) > 1 })
	second.db = standby
	s.killWithLateCopies(second)
	w.commit(9)
}

// crashAfterTakeover lets the second relay take over, and crash with copies under way and every stored event recorded.
// Another publisher then shifts the events. Only the checkpoint's epoch and bound tell the first relay to wait.
func (s script) crashAfterTakeover() {
	w := s.w
	first := s.awaitIdleRelay()
	if first == nil {
		return
	}
	second := w.relays[1-slices.Index(w.relays, first)]
	first.stop()
	first.asleep = w.now.Add(time.Hour)
	w.commit(9)
	s.await(5*time.Second, func() bool { return len(second.link.out) > 2 })
	second.link.until = w.now.Add(time.Hour)
	s.await(time.Second, func() bool { return w.postgres.own.checkpoint.Sequence == w.stream.last() })
	s.killWithLateCopies(second)
	w.foreign("")
	first.asleep = w.now
}

// restoreCleanStop restores a snapshot of the server's files, which keeps the timeline. Its checkpoint shows a clean stop,
// although a later session has stored messages and has copies under way. Only those messages reveal that session.
func (s script) restoreCleanStop() {
	w := s.w
	r := s.awaitIdleRelay()
	if r == nil {
		return
	}
	r = w.stopCleanly(r)
	snapshot := w.postgres.copy()
	last := w.stream.last()
	keepsEvents := w.one(2)
	w.commit(9)
	if keepsEvents {
		snapshot = w.postgres.copy()
	}
	if !s.await(5*time.Second, func() bool { return w.stream.last() > last && len(r.link.out) > 2 }) {
		return
	}
	w.tell("the snapshot is restored")
	w.replacePrimary(snapshot)
	r.db = snapshot
	r = s.killWithLateCopies(r)
	if keepsEvents {
		w.foreign("")
	}
	w.commit(5)

	// The first session trusts the checkpoint, so the script ends it before it sends. recovery.Claims decides for the later ones.
	if s.await(time.Minute, func() bool { return r.session != nil && r.session.chain != nil }) {
		r.stop()
	}
}

// await waits until holds returns true, at most for limit, and reports whether it did.
func (s script) await(limit time.Duration, holds func() bool) bool {
	end := s.w.now.Add(limit)
	s.task.until(func() bool { return holds() || !s.w.now.Before(end) })
	return holds()
}

// awaitIdleRelay returns the relay that holds the slot, once it has recorded all events and expects no late copies. It
// returns nil if that takes too long.
func (s script) awaitIdleRelay() *relay {
	w := s.w
	isIdle := func() bool {
		p := w.postgres
		if p.slot == nil || p.slot.reader == nil || p.slot.reader.chain == nil {
			return false
		}
		holder := p.slot.reader
		return holder.reader.begun && holder.tracker.Len() == 0 && w.underway() == 0 && !w.now.Before(holder.relay.landing) &&
			!slices.ContainsFunc(p.rows, func(r row) bool { return !r.settled && !w.truth.missed[r.id] })
	}
	if !s.await(time.Minute, isIdle) {
		return nil
	}
	return w.postgres.slot.reader.relay
}

// killWithLateCopies kills a relay and returns its successor. All its copies land, mostly between those of another session.
func (s script) killWithLateCopies(r *relay) *relay {
	link := r.link
	copies := r.link.out
	s.w.tell("relay %d is killed", r.name)
	next := s.w.kill(r)
	link.out = copies
	link.lands = behindPublish
	link.until = s.w.now.Add(8 * time.Second)
	return next
}

// stopCleanly ends an idle relay, marks the clean stop in the checkpoint, and returns the relay's successor.
func (w *world) stopCleanly(r *relay) *relay {
	w.tell("relay %d stops cleanly", r.name)
	cp := *r.db.own.checkpoint
	cp.Bound = 0
	r.db.own.checkpoint = &cp
	return w.kill(r)
}
