package simulation

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"outbox-relay/internal/recovery"
)

// Mix is what can happen together in a history.
type Mix struct {
	Name   string
	Events int           // that are committed
	Faults int           // that strike; up to a third fewer
	Kinds  []Fault       // of which they are; one that is named twice strikes twice as often
	Relays int           // processes; 0: one
	Within time.Duration // the last event is stored so soon; 0: that depends on the faults

	Consumers   bool          // messages are consumed at once
	Replicas    bool          // the stream has some
	Shared      bool          // the stream has a subject for other publishers, so none of their messages excuses disorder
	Duplicates  time.Duration // the stream's duplicate window
	Sizes       int           // how large events can be; 0: all are small
	Uncarried   bool          // a server on the way takes none of some events
	Reused      bool          // ids of deleted rows are used again
	Synchronous bool          // transactions are in WAL before others see them
	Locks       bool          // applications hold rows
	Delete      bool          // published rows are deleted
	Keep        bool          // rows don't say that they were published
	Standby     bool          // there is one, which lags
	Delay       time.Duration // OUTBOX_CONFIRM_DELAY
	Asks        bool          // nobody could tell what was stored, so the relay may stop and ask
}

// size draws that of an event.
func (w *world) size() int {
	if w.mix.Uncarried && w.one(20) {
		return uncarried
	}
	return w.IntN(w.mix.Sizes + 1)
}

// id draws that of the next event.
func (w *world) id() string {
	if rows := w.postgres.rows; w.mix.Reused && len(rows) > 0 && w.one(4) {
		if r := rows[w.IntN(len(rows))]; r.deleted && w.postgres.find(r.id, w.now) == nil {
			return r.id
		}
	}
	return w.nextID()
}

// nextID returns an id that no event had.
func (w *world) nextID() string { return fmt.Sprint("e", w.committed) }

// Result is what a history came to.
type Result struct {
	Verdict string         // what is wrong; empty: nothing
	Story   []string       // what has happened, if it was asked for
	Rare    map[string]int // how often rare things have happened
	Events  int            // that were committed
	Faults  int            // that struck
}

// Options are how a history is played again.
type Options struct {
	Tell    bool   // the story is wanted
	Without uint64 // bits of the faults that don't strike
}

// stuckAfter is how many steps a history may take. Most take 400, and the longest of 27,000 took 1,200: a relay that takes
// far longer than others has to repair what it should not have to.
const stuckAfter = 3000

// Run plays the history of a seed.
func Run(mix Mix, seed uint64, o Options) Result {
	w := &world{Rand: rand.New(rand.NewPCG(seed, 1)), mix: mix, now: time.Unix(0, 0), rare: map[string]int{}, telling: o.Tell,
		postgres: &postgres{wal: 1000, server: recovery.Server{SystemID: "7", Timeline: 1}}, stream: stream{limit: 2, owner: "7"},
		truth: truth{lost: map[string]bool{}, missed: map[string]bool{}, fromTable: map[string]bool{}}}
	w.emits = w.one(2)
	w.planFaults(o.Without)
	if w.one(2) {
		w.begins = w.now.Add(w.between(0, time.Minute))
	}
	for i := range max(1, mix.Relays) {
		w.relays = append(w.relays, w.newRelay(i+1, w.postgres))
	}
	w.play()
	if w.script != nil {
		w.script.stop()
	}
	for _, r := range w.relays {
		r.stop()
	}
	return Result{w.verdict, w.story, w.rare, w.committed, w.truth.struck}
}

// play lets things happen until all is done. A panic is a verdict, too: the product's core must not have one.
func (w *world) play() {
	defer func() {
		if e := recover(); e != nil {
			w.fail("panic: %v", e)
		}
	}()
	for steps := 0; w.verdict == "" && !w.done(); steps++ {
		if w.step(); steps > stuckAfter {
			w.fail("stuck: nothing is wrong any more, and it does not end, or takes far too long")
		}
	}
	if m := w.stream.messages; w.mix.Within > 0 && w.verdict == "" && m[len(m)-1].at.Sub(w.truth.last) > w.mix.Within {
		w.fail("slow: the last event was stored %s after it was committed", m[len(m)-1].at.Sub(w.truth.last))
	}
	if w.verdict == "" {
		w.check()
	}
}

// Until plays histories of all mixes in turn until one goes wrong, at most so many. It returns how many there were, and
// the verdict on the last one; empty: all went well.
func Until(seed uint64, most int) (histories int, verdict string) {
	seeds := rand.New(rand.NewPCG(seed, 0))
	for histories < most && verdict == "" {
		verdict = Run(Mixes[histories%len(Mixes)], seeds.Uint64(), Options{}).Verdict
		histories++
	}
	return histories, verdict
}

// Shrink returns the shortest story that it finds of a history that went wrong: with fewer events, and without the
// faults that it doesn't need.
func Shrink(mix Mix, seed uint64) string {
	o := Options{Tell: true}
	worst := Run(mix, seed, o)
	try := func(m Mix, next Options) {
		if r := Run(m, seed, next); r.Verdict != "" && len(r.Story) < len(worst.Story) {
			worst, mix, o = r, m, next
		}
	}
	for events := 1; events < mix.Events; events++ {
		fewer := mix
		fewer.Events = events
		try(fewer, o)
	}
	for n := range mix.Faults {
		try(mix, Options{Tell: true, Without: o.Without | 1<<n})
	}
	return fmt.Sprintf("%s\nmix %q, seed %d, %d events, without faults %b\n%s", worst.Verdict, mix.Name, seed, mix.Events, o.Without, strings.Join(worst.Story, "\n"))
}
