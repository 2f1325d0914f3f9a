package backoff

import (
	"testing"
	"time"
)

func TestDelayDoublesUpToMax(t *testing.T) {
	delays := Doubling{First: time.Second, Max: 5 * time.Second}
	for n, seconds := range map[int]time.Duration{0: 1, 1: 2, 2: 4, 3: 5, 40: 5, 1000: 5} {
		if got := delays.Delay(n); got != seconds*time.Second {
			t.Errorf("retry %d waits %s, want %d s", n, got, seconds)
		}
	}
}
