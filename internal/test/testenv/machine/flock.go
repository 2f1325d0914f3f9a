package machine

import (
	"context"
	"errors"
	"os"
	"syscall"
	"time"

	"outbox-relay/internal/base/wait"
)

// This file locks folders against other processes.

// TryLock locks the folder dir against other processes, until the returned file
// is closed or this process ends. syscall.EWOULDBLOCK: another one has it.
func TryLock(dir string) (*os.File, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	for {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			return f, nil
		}
		if !errors.Is(err, syscall.EINTR) {
			f.Close()
			return nil, &os.PathError{Op: "lock", Path: dir, Err: err}
		}
	}
}

// AwaitLock is Try that waits for its turn, or until ctx ends.
func AwaitLock(ctx context.Context, dir string) (*os.File, error) {
	for {
		f, err := TryLock(dir)
		if !errors.Is(err, syscall.EWOULDBLOCK) {
			return f, err
		}
		if err := wait.For(ctx, 50*time.Millisecond); err != nil {
			return nil, err
		}
	}
}
