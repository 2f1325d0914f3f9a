package cli

import (
	"context"
	"errors"
	"os"
	"time"
)

// Why obey returned before what it runs had ended. errGrace is no failure of a relay; errSignal is one,
// since somebody was in a hurry.
var (
	errGrace  = errors.New("OUTBOX_SHUTDOWN_GRACE has expired")
	errSignal = errors.New("stopped at once by a second signal: the next start continues")
)

// obey runs do. The first signal ends its context, and do then has the grace to finish. When that is over,
// obey returns errGrace, and at a second signal errSignal, without waiting for do any longer: the process
// is to end, and leaves things as a crash would. So neither a server that hangs nor a bug in do can keep
// the process from ending.
func obey(signals <-chan os.Signal, grace time.Duration, do func(context.Context) error) error {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	done := make(chan error, 1) // buffered, so that do can end after obey has
	go func() { done <- do(ctx) }()
	select {
	case err := <-done:
		return err
	case <-signals:
		stop()
	}
	over := time.NewTimer(grace)
	defer over.Stop()
	select {
	case err := <-done:
		return err
	case <-signals:
		return errSignal
	case <-over.C:
		return errGrace
	}
}
