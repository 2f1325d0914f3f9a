package telemetry

import (
	"sync/atomic"
	"time"
)

// Activity records which step is in progress and since when, for steps that can take long. Safe for concurrent
// use.
type Activity struct{ now atomic.Pointer[step] }

// step is a named piece of work, with the time at which it began.
type step struct {
	name  string
	since time.Time
}

func (w *Activity) Begin(name string) { w.now.Store(&step{name, time.Now()}) }

func (w *Activity) End() { w.now.Store(nil) }

// Current returns the step in progress and how long it has been running, or zero values if there is none.
func (w *Activity) Current() (name string, d time.Duration) {
	if s := w.now.Load(); s != nil {
		return s.name, time.Since(s.since)
	}
	return "", 0
}
