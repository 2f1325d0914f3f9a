package housekeeping

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A blocked job must not delay another job. A signal on Wake must end a pause early, and an error from one job must end all jobs.
func TestScheduler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		wake := make(chan struct{}, 1)
		failure := errors.New("failure")
		time.AfterFunc(13*time.Second, func() { wake <- struct{}{} })
		var steps []int
		paced := Job{Wake: wake, Step: func(context.Context) (time.Duration, error) {
			steps = append(steps, int(time.Since(began).Seconds()))
			if len(steps) == 4 {
				return 0, failure
			}
			return 10 * time.Second, nil
		}}
		blocked := Job{Step: func(ctx context.Context) (time.Duration, error) {
			<-ctx.Done()
			return 0, nil
		}}
		if err := Run(t.Context(), blocked, paced); !errors.Is(err, failure) || !slices.Equal(steps, []int{0, 10, 13, 23}) {
			t.Errorf("steps at %v, and then %v", steps, err)
		}
	})
}
