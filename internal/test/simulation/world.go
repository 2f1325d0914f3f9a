// Package simulation plays histories of relays in virtual time. The decisions are those of the product: packages
// recovery, window and tracker. Around them are models of Postgres, of a stream and of the links between, which do
// often what the real ones rarely do: copies land seconds late, answers are lost, a leader forgets, relays die or
// freeze between any two steps, and wake up next to their successors.
//
// One task does one thing at a time, and all chance comes from a seed. So a seed repeats its history.
//
//	task.go      what goroutines are in the product
//	postgres.go  the model of a database: WAL, rows, a slot, and the relay's own tables
//	stream.go    the model of a stream, and of the links to it
//	relay.go     a process, and what it asks both ends
//	start.go     how a session begins, as internal/relay/startup has it
//	heal.go      a lost slot, and an outbox that has moved
//	session.go   reader, publisher and recorder of a session
//	rows.go      what is published from the table
//	chain.go     the chain around the window, as sink/resync.go has it
//	faults.go    what strikes
//	scripts.go   faults of several steps
//	check.go     what must hold
//	history.go   plays a history, and shrinks one that went wrong
package simulation

import (
	"fmt"
	"math/rand/v2"
	"time"

	"outbox-relay/checkpoint/record"
)

// world is everything that a history is about.
type world struct {
	*rand.Rand
	mix     Mix
	now     time.Time
	busy    bool           // something has happened in this step
	telling bool           // the story is wanted
	story   []string       // what has happened
	rare    map[string]int // how often things have happened that are rare

	postgres  *postgres // the present primary
	standby   *postgres // what a standby, or a backup, has of it; nil: there is none
	stream    stream
	links     []*link // of all relays, also those that were cut
	relays    []*relay
	plan      []strike  // the faults that are still to strike
	script    *task     // the fault of several steps that is running; nil: none is
	begins    time.Time // of the first transaction: an old relay knows that nothing of earlier ones can land
	committed int       // events
	emits     bool      // some events have no row
	truth     truth     // what the checker has to know
	verdict   string    // what is wrong; empty: nothing so far
}

// tell adds a line to the story.
func (w *world) tell(format string, args ...any) {
	if w.telling {
		w.story = append(w.story, fmt.Sprintf("%7.2f ", w.now.Sub(time.Unix(0, 0)).Seconds())+fmt.Sprintf(format, args...))
	}
}

// fail ends the history: something is wrong.
func (w *world) fail(format string, args ...any) {
	if w.verdict == "" {
		w.verdict = fmt.Sprintf(format, args...)
	}
}

// one returns true once in so many times.
func (w *world) one(in int) bool { return w.IntN(in) == 0 }

// between returns a random duration.
func (w *world) between(least, most time.Duration) time.Duration {
	return least + time.Duration(w.Int64N(int64(most-least)))
}

// step lets a little of everything happen.
func (w *world) step() {
	w.now = w.now.Add(w.between(0, 20*time.Millisecond))
	if !w.busy { // everybody waits for the time to pass
		w.now = w.now.Add(w.between(0, time.Second))
	}
	w.busy = false
	w.work()
	w.strikeDue()
	w.deliver()
	for _, r := range w.relays {
		if !w.one(4) {
			r.step()
		}
	}
}

// work is what applications do: they insert, lock and delete rows, and consume messages.
func (w *world) work() {
	if left := w.mix.Events - w.committed; left > 0 && w.one(10) && !w.now.Before(w.begins) && (w.mix.Delay == 0 || len(w.postgres.own.older) > 0) {
		w.commit(1 + w.IntN(min(left, 9)))
	}
	if w.one(30) { // of other tables
		w.postgres.wal += 16
	}
	if p := w.postgres; p.publication%2 != 0 && w.one(50) {
		p.publication++
	}
	if w.mix.Consumers && w.one(4) {
		w.consume(1 + w.IntN(4))
	}
	if cp := w.postgres.own.checkpoint; w.mix.Standby && cp != nil && cp.Phase != record.Creating && w.one(30) {
		w.standby = w.postgres.copy()
	}
	if w.one(50) { // Postgres writes the slot to disk at its own checkpoints
		w.postgres.saveSlot()
	}
}
