package ops

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"outbox-relay/internal/base/wait"
)

// cache shares one reading of Postgres or NATS among all who look. It reads only on demand, and not while the last
// reading is valid, so browsers and scrapers can't load the servers. Safe for concurrent use.
type cache[T any] struct {
	// read returns a new value, and for how long it is valid. No two calls overlap.
	read   func(context.Context) (T, time.Duration)
	wanted chan struct{}     // peek has asked for a reading
	last   atomic.Pointer[T] // nil before the first reading

	mu      sync.Mutex // held during a reading, so that those who come meanwhile share it
	expires time.Time
}

func newCache[T any](read func(context.Context) (T, time.Duration)) *cache[T] {
	return &cache[T]{read: read, wanted: make(chan struct{}, 1)}
}

// get returns a valid value, and waits for a reading if there is none.
func (c *cache[T]) get(ctx context.Context) T {
	c.refresh(ctx)
	return *c.last.Load()
}

// peek returns the last value at once, or the zero value before the first. It asks run for the next one.
func (c *cache[T]) peek() (value T) {
	select {
	case c.wanted <- struct{}{}:
	default:
	}
	if last := c.last.Load(); last != nil {
		value = *last
	}
	return value
}

// run makes the readings that peek asks for, until ctx ends.
func (c *cache[T]) run(ctx context.Context) { schedule{wanted: c.wanted}.run(ctx, c.refresh) }

// refresh reads unless the value is valid. It returns for how long the value stays valid.
func (c *cache[T]) refresh(ctx context.Context) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !time.Now().Before(c.expires) {
		value, validFor := c.read(ctx)
		c.last.Store(&value)
		c.expires = time.Now().Add(validFor)
	}
	return time.Until(c.expires)
}

// invalidate makes the next get read again.
func (c *cache[T]) invalidate() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expires = time.Time{}
}

// schedule says when a background job runs.
type schedule struct {
	wanted <-chan struct{} // asks for a run; may be nil
	// first and then are the delays after which the first run and each later one begin unasked; 0: never.
	first, then time.Duration
}

// run calls job until ctx ends. The job returns a rest, which no request shortens.
func (s schedule) run(ctx context.Context, job func(context.Context) (rest time.Duration)) {
	for delay := s.first; ; delay = s.then {
		var due <-chan time.Time
		if delay > 0 {
			due = time.After(delay)
		}
		select {
		case <-ctx.Done():
			return
		case <-s.wanted:
		case <-due:
		}
		if rest := job(ctx); rest > 0 && wait.For(ctx, rest) != nil {
			return
		}
	}
}
