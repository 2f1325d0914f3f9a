package ops

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// newCountingCache returns a cache whose value counts its readings. Each takes a second, and is valid for five.
func newCountingCache() *cache[int] {
	readings := 0
	return newCache(func(context.Context) (int, time.Duration) {
		time.Sleep(time.Second)
		readings++
		return readings, 5 * time.Second
	})
}

func TestCacheSharesAReading(t *testing.T) {
	readings := 0
	c := newCache(func(context.Context) (int, time.Duration) {
		readings++
		return readings, time.Hour
	})
	var viewers sync.WaitGroup
	for range 20 {
		viewers.Go(func() { c.get(t.Context()) })
	}
	viewers.Wait()
	c.invalidate()
	if got := c.get(t.Context()); got != 2 {
		t.Errorf("%d readings, want one for all viewers and one after invalidate", got)
	}
}

func TestCacheReadsOnlyOnDemand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCountingCache()
		go c.run(t.Context())
		var seen []int
		for _, pause := range []time.Duration{time.Hour, 2 * time.Second, 2 * time.Second, time.Hour} {
			time.Sleep(pause)
			seen = append(seen, c.peek())
		}
		if want := []int{0, 1, 1, 2}; !slices.Equal(seen, want) {
			t.Errorf("peek has returned %v, want %v", seen, want)
		}
		time.Sleep(time.Hour)
		if got := c.get(t.Context()); got != 4 {
			t.Errorf("get returns reading %d, which has expired", got)
		}
	})
}

func TestRequestsShortenTheDelayButNotTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		began := time.Now()
		wanted := make(chan struct{}, 1)
		time.AfterFunc(11*time.Second, func() { wanted <- struct{}{} })
		var runs []float64
		schedule{wanted: wanted, first: 10 * time.Second, then: 30 * time.Second}.run(ctx, func(context.Context) time.Duration {
			runs = append(runs, time.Since(began).Seconds())
			return 3 * time.Second
		})
		if want := []float64{10, 13, 46}; !slices.Equal(runs, want) {
			t.Errorf("runs after %v seconds, want %v", runs, want)
		}
	})
}
