package simulation

import (
	"fmt"
	"strconv"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
)

// truth is what the checker has to know, and no relay does.
type truth struct {
	struck    int             // faults
	last      time.Time       // when a transaction last committed
	mute      int             // so many of Postgres's next answers are lost
	lost      map[string]bool // events whose transactions were lost in a failover
	missed    map[string]bool // events without a row that were lost with their slot, unless the stream has them
	fromTable map[string]bool // events that were published from the table, and not in the order of their commits
	runs      []event.Request // replays
	foreign   bool            // others have published
	overtaken bool            // events have overtaken each other, and that was reported
	asked     bool            // a relay has stopped, since an operator has to choose
}

// confirm lets a slot advance, if the session still reads from it. All that it will not bring again must have its
// outcome then.
func (w *world) confirm(s *session, to pglogrepl.LSN) {
	p := s.relay.db
	if p.slot == nil || p.slot.reader != s || p.slot.confirmed >= to {
		return
	}
	for i := p.behind(p.slot.confirmed); i < len(p.log) && p.log[i].at.Commit < to; i++ {
		if c := &p.log[i]; c.row >= 0 && !c.missed && !p.rows[c.row].settled && !w.mix.Keep {
			w.fail("confirmed too early: %s, up to %s, has no outcome", p.rows[c.row].id, to)
		}
	}
	p.slot.confirmed = to
}

// done reports whether everything has its outcome, and nothing is under way.
func (w *world) done() bool {
	p := w.postgres
	if w.truth.asked {
		return true
	}
	if w.committed < w.mix.Events || len(w.plan) > 0 || w.script != nil || w.underway() > 0 || p.own.checkpoint == nil || p.slot == nil || len(p.own.leftovers) > 0 {
		return false
	}
	last, cp := pglogrepl.LSN(0), p.own.checkpoint
	if len(p.log) > 0 {
		last = p.log[len(p.log)-1].at.Commit
	}
	return cp.Phase == record.Streaming && cp.SystemID == p.server.SystemID && cp.Timeline == p.server.Timeline && p.slot.lost == "" &&
		p.slot.confirmed > last && cp.Sequence <= w.stream.last() && cp.Confirmed >= p.slot.confirmed && cp.Publication == fmt.Sprint("p", p.publication)
}

// check compares the stream with the rows: each event must be there as often as its row says, in order. Where others
// publish, or slots are lost, and messages are consumed before any relay sees them, nobody can tell them from events, except
// in a stream that is known to be shared. An id that is used again once the duplicate window is
// over is another event's.
func (w *world) check() {
	if w.mix.Asks && w.mix.Consumers && !w.mix.Shared || w.mix.Reused && w.now.Sub(time.Unix(0, 0)) > w.mix.Duplicates {
		return
	}
	places := map[string][]int{}
	for i, m := range w.stream.messages {
		places[m.id] = append(places[m.id], i+1)
	}
	before, last := 0, ""
	for _, r := range w.postgres.rows {
		at := places[r.id]
		delete(places, r.id)
		switch {
		case len(at) > 1:
			w.fail("twice: %s is stored at %v", r.id, at)
		case len(at) == 0 && (r.status == "published" || r.settled && r.status == "pending") && !w.truth.asked:
			w.fail("lost: %s was recorded as published", r.id)
		case r.status == "pending" && !w.mix.Keep && !w.truth.asked && !(r.emitted && (len(at) == 1 || w.truth.missed[r.id])):
			w.fail("a row lies: %s is pending, and its places are %v", r.id, at)
		case len(at) == 1 && r.status == "failed":
			w.fail("a row lies: %s is stored at %d, and has failed", r.id, at[0])
		case r.status == "failed" && r.size <= 1 && !w.mix.Reused: // any stream and any link takes that
			w.fail("parked in vain: %s", r.id)
		case len(at) == 0 || w.truth.fromTable[r.id]:
			continue
		case at[0] < before && (w.mix.Shared || !w.excused(at[0])):
			w.fail("disordered: %s is stored at %d, behind %s at %d", r.id, at[0], last, before)
		}
		before, last = at[0], r.id
	}
	w.checkRuns(places)
	for id := range places {
		if id[0] != 'x' && !w.truth.lost[id] {
			w.fail("phantom: %s is stored, and was never committed", id)
		}
	}
}

// excused reports whether an event may have overtaken others where it is stored: a message of others is right before it,
// or before the events that followed each other there, and the relay has reported it.
func (w *world) excused(sequence int) bool {
	for n := sequence - 1; n > 0 && w.truth.overtaken; n-- {
		if w.stream.messages[n-1].id[0] == 'x' {
			return true
		}
		if next(w.stream.messages[n-1].id) != w.stream.messages[n].id {
			return false
		}
	}
	return false
}

// next returns the id of the event behind another.
func next(id string) string {
	n, _ := strconv.Atoi(id[1:])
	return fmt.Sprint("e", n+1)
}

// checkRuns checks that each replay has published its rows once.
func (w *world) checkRuns(places map[string][]int) {
	for _, q := range w.truth.runs {
		for _, id := range q.IDs {
			message := event.MessageID(id, q.Run)
			if at := places[message]; len(at) > 1 {
				w.fail("twice: %s is stored at %v", message, at)
			}
			delete(places, message)
		}
	}
}
