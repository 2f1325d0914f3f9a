// Package housekeeping schedules the relay's periodic work, and has the jobs that are independent of the recorder. A job that
// is late neither loses nor delays an event from the slot.
package housekeeping

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
)

// Job is a piece of periodic work.
type Job struct {
	// Step does the work once, and returns the pause before the next step. An error ends all jobs.
	Step func(context.Context) (pause time.Duration, err error)
	// Wake ends a pause early. It may be nil.
	Wake <-chan struct{}
}

// Run repeats the jobs until ctx ends or one of them fails, and returns when all have ended. The first step of each is
// due at once. Each job has its own goroutine, so one that waits for a lock delays no other.
func Run(ctx context.Context, jobs ...Job) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, job := range jobs {
		group.Go(func() error { return job.repeat(ctx) })
	}
	return group.Wait()
}

func (j Job) repeat(ctx context.Context) error {
	for ctx.Err() == nil {
		pause, err := j.Step(ctx)
		if err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-j.Wake:
		case <-time.After(pause):
		}
	}
	return context.Cause(ctx)
}
