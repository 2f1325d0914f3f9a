package pipeline

import (
	"context"
	"crypto/rand"
	"sync"
	"time"

	"outbox-relay/internal/event"
)

// A periodic job, such as the sweep, finds rows that the slot may be about to deliver. So it writes a logical message to WAL, and
// the reader runs the job's task when the slot delivers that message. The message's commit LSN is the position of the task's rows.
//
// The message needs no signature. It contains only a random token, and the session ignores tokens that it doesn't know.

// taskPrefix is the prefix of those logical messages.
const taskPrefix = "outbox-relay sweep"

// task is work that another goroutine wants done at one place in the order of commits.
type task struct {
	// publish runs in the reader's goroutine. It gets the commit LSN and the commit time of the task's message.
	publish func(at event.Position, committed time.Time) error
	// done is closed once publish has returned, or the reader has decided to skip the task.
	done chan struct{}
}

// tasks maps tokens to the tasks that wait for the slot. Safe for concurrent use.
type tasks struct{ byToken sync.Map }

// runInOrder uses the write callback to put a logical message into WAL, and waits until the reader has reached it and called publish.
func (t *tasks) runInOrder(ctx context.Context, write func(prefix, content string) error, publish func(event.Position, time.Time) error) error {
	token := rand.Text()
	waiting := &task{publish: publish, done: make(chan struct{})}
	t.byToken.Store(token, waiting)
	defer t.byToken.Delete(token)
	if err := write(taskPrefix, token); err != nil {
		return err
	}
	select {
	case <-waiting.done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// take removes and returns the task whose token m contains. It returns nil if there is none.
func (t *tasks) take(m logicalMessage) *task {
	if string(m.prefix) != taskPrefix {
		return nil
	}
	waiting, _ := t.byToken.LoadAndDelete(string(m.content))
	found, _ := waiting.(*task)
	return found
}

// handleTask runs a task whose message the slot has delivered.
func (r *reader) handleTask(t *task) error {
	r.beginPassingOn()
	defer r.endPassingOn()
	if err := r.publishWaiting(); err != nil {
		return err
	}
	defer close(t.done)
	// Startup work, such as a backfill, must run first. The job finds its rows again later.
	if r.first.due {
		return nil
	}
	e := &r.decoder.Event
	return t.publish(event.Position{Commit: e.Position.Commit}, e.Commit)
}
