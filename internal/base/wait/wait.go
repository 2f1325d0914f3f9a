// Package wait waits for time to pass, or for a context to end.
package wait

import (
	"context"
	"time"
)

// For returns nil after d, or why ctx ended before.
func For(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-timer.C:
		return nil
	}
}

// Until asks again and again, with a pause between, until the answer is yes or an error. It
// returns that error, or why ctx ended before.
func Until(ctx context.Context, pause time.Duration, done func() (bool, error)) error {
	for {
		if yes, err := done(); yes || err != nil {
			return err
		}
		if err := For(ctx, pause); err != nil {
			return err
		}
	}
}
