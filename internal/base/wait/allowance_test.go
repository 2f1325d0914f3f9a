package wait

import (
	"testing"
	"time"
)

func TestAllowance(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(1e9+second, 0) }
	for name, c := range map[string]struct {
		waits     [][2]int64
		now, left int64
	}{
		"unused":              {left: 5},
		"waits add up":        {waits: [][2]int64{{0, 1}, {1, 3}}, now: 3, left: 2},
		"side by side":        {waits: [][2]int64{{0, 2}, {0, 2}, {1, 3}}, now: 3, left: 2},
		"overdrawn":           {waits: [][2]int64{{0, 6}}, now: 6, left: 0},
		"partly recovered":    {waits: [][2]int64{{0, 60}}, now: 80, left: 2},
		"nothing is saved up": {waits: [][2]int64{{0, 1}, {1000, 1004}}, now: 1004, left: 1},
	} {
		var a Allowance
		for _, w := range c.waits {
			a.Spend(5*time.Second, at(w[0]), at(w[1]))
		}
		if got := a.Left(5*time.Second, at(c.now)); got != time.Duration(c.left)*time.Second {
			t.Errorf("%s: %s is left, want %d s", name, got, c.left)
		}
	}
}
