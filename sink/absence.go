package sink

import (
	"sync"
	"time"
)

// absenceMemory is how long an outage counts after its end. By then, the messages from before it are old in any case.
const absenceMemory = 10 * time.Minute

// absence adds up the times in which NATS or the stream doesn't answer. Safe for concurrent use.
type absence struct {
	mu sync.Mutex
	// began is when the present outage began, or zero if there is none. ended is when the last one ended.
	began, ended time.Time
	// total is the length of the outages that have ended.
	total time.Duration
}

func (a *absence) begin(now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.began.IsZero() {
		a.total = a.measureLocked(now)
		a.began = now
	}
}

func (a *absence) end(now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.began.IsZero() {
		a.total = a.measureLocked(now)
		a.began = time.Time{}
		a.ended = now
	}
}

func (a *absence) measure(now time.Time) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.measureLocked(now)
}

func (a *absence) measureLocked(now time.Time) time.Duration {
	switch {
	case !a.began.IsZero():
		return a.total + now.Sub(a.began)
	case now.Sub(a.ended) > absenceMemory:
		return 0
	}
	return a.total
}

// TimeAway returns how long the client has been unable to reach the stream lately.
func (c *Client) TimeAway() time.Duration { return c.absence.measure(time.Now()) }
