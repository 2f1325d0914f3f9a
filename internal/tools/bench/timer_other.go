//go:build !linux

package main

import "time"

// preciseTimer is precise only on Linux, where the bench measures.
type preciseTimer struct{}

func newPreciseTimer() (preciseTimer, error) { return preciseTimer{}, nil }

func (preciseTimer) sleepUntil(due time.Time) error {
	time.Sleep(time.Until(due))
	return nil
}

func (preciseTimer) close() {}
