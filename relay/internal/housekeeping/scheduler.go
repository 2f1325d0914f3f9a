// Package housekeeping schedules the relay's periodic work. It also contains the jobs that are not part of writing the
// checkpoint, such as retention and automatic retries. A job that runs late neither loses nor delays an event from the slot.
package housekeeping

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
)

// Job is a piece of periodic work.
type Job struct {
	// Step does the work once, and returns the pause before its next call. An error ends all jobs.
	Step func(context.Context) (pause time.Duration, err error)
	// Wake is an optional channel. A value on it ends the current pause early.
	Wake <-chan struct{}
}

// Run repeats the jobs until ctx ends or a job fails, and returns when all have ended. Each job runs for the first time at
// once. Each has its own goroutine, so a job that waits for a lock delays no other.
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
