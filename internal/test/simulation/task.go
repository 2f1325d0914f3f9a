package simulation

import (
	"iter"
	"time"
)

// task is what a goroutine is in the product. It runs until it waits, and the world decides when it continues, and
// whether it ever does: a relay can die or freeze wherever one of its tasks waits.
type task struct {
	w     *world
	next  func() (struct{}, bool) // lets it run until it waits again
	stop  func()                  // ends it where it waits
	yield func(struct{}) bool     // how it waits; false: it is to end
	ready func() bool             // what it waits for; nil: only for its turn
}

// over is the panic by which a task ends where it waits. It unwinds the task's own stack, and nothing else.
type over struct{}

// spawn returns a task that has not begun.
func (w *world) spawn(run func(*task)) *task {
	t := &task{w: w}
	t.next, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		t.yield = yield
		defer func() {
			if e := recover(); e != nil && e != any(over{}) {
				panic(e)
			}
		}()
		run(t)
	})
	return t
}

// step lets the task run if what it waits for has come.
func (t *task) step() {
	if t.ready == nil || t.ready() {
		t.ready = nil
		t.w.busy = true
		t.next()
	}
}

// rest gives the others their turn.
func (t *task) rest() {
	if !t.yield(struct{}{}) {
		panic(over{})
	}
}

// until waits until ready returns true.
func (t *task) until(ready func() bool) {
	if !ready() {
		t.ready = ready
		t.rest()
	}
}

// sleep waits for d.
func (t *task) sleep(d time.Duration) {
	end := t.w.now.Add(d)
	t.until(func() bool { return !t.w.now.Before(end) })
}
