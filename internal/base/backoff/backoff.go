// Package backoff computes the delays between the attempts of something that fails.
package backoff

import (
	"math/rand/v2"
	"time"
)

// Doubling is a series of delays that begins with First, and doubles up to Max.
type Doubling struct {
	First, Max time.Duration
}

// Delay returns the delay before retry n, counted from 0.
func (d Doubling) Delay(n int) time.Duration {
	if d.First > d.Max>>n {
		return d.Max
	}
	return d.First << n
}

// Jitter returns a random delay between half of d and d, so that relays which lost the same server don't all return at once.
func Jitter(d time.Duration) time.Duration { return d/2 + rand.N(d/2) }
