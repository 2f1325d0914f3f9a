// Package housekeeping contains the scheduler for the relay's periodic work, and background jobs such as retention and
// automatic retries. If a job runs late, no event from the slot is lost or delayed.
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

// Run starts all jobs immediately, and repeats them until ctx ends or a job fails. It returns when all have ended. Each job has
// its own goroutine, so a blocked job doesn't delay the others.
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
