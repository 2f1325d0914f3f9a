package testenv

import (
	"testing"
	"time"
)

// patience is the limit of every wait: far more than a slow machine needs.
const patience = 3 * time.Minute

// longestPause bounds the pause after a costly condition.
const longestPause = 4 * time.Second

// Eventually waits until cond holds, and fails the test, naming what, when that
// takes more than three minutes. cond runs in the caller's goroutine, every 10 ms at
// first, then more rarely.
func Eventually(tb testing.TB, what string, cond func() bool) {
	tb.Helper()
	EventuallyWithin(tb, patience, what, cond)
}

// EventuallyWithin is Eventually with a limit of its own.
func EventuallyWithin(tb testing.TB, limit time.Duration, what string, cond func() bool) {
	tb.Helper()
	began := time.Now()
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		asked := time.Now()
		if cond() {
			return
		}
		waited := time.Since(began)
		if waited > limit {
			tb.Fatalf("waited %s in vain for %s", limit, what)
		}
		// A condition that starts a command or reads a table would otherwise occupy a core for the whole wait.
		time.Sleep(max(pause, min(8*time.Since(asked), waited/3, longestPause)))
	}
}
