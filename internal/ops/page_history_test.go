package ops

import (
	"math"
	"testing"
	"time"

	"outbox-relay/internal/relay"
)

// A single slow event shows in p99, not in p50. Where nothing is acknowledged, both are the age of what waits.
func TestPercentilesOfASecond(t *testing.T) {
	now := time.Now()
	state := func(at time.Time, fast, all uint64) relay.Status {
		return relay.Status{At: at, Totals: relay.Totals{Latencies: []relay.Latency{{Seconds: 0.002, Events: 0}, {Seconds: 0.004, Events: fast}, {Seconds: 8, Events: all}, {Seconds: math.Inf(1), Events: all}}}}
	}
	before := state(now.Add(-time.Second), 1000, 1010)
	waits := state(now, 1000, 1010)
	waits.InFlight.Oldest = now.Add(-30 * time.Second)
	wal := state(now, 1000, 1010)
	wal.Trouble, wal.WAL.Age = relay.Trouble{Reason: relay.Interrupted, Why: "NATS is unreachable"}, 40*time.Second
	for name, c := range map[string]struct {
		now      relay.Status
		p50, p99 float64
	}{
		"even":               {state(now, 1100, 1110), 0.003, 0.00398},
		"one slow event":     {state(now, 1049, 1060), 0.003020, 4.002},
		"waits in flight":    {waits, 30, 30},
		"waits in WAL":       {wal, 40, 40},
		"nothing to measure": {state(now, 1000, 1010), -1, -1},
	} {
		p := between(before, c.now)
		got, want := [2]float64{-1, -1}, [2]float64{c.p50, c.p99}
		if p.P50 != nil && p.P99 != nil {
			got = [2]float64{*p.P50, *p.P99}
		}
		if math.Abs(got[0]-want[0]) > 0.0001 || math.Abs(got[1]-want[1]) > 0.0001 {
			t.Errorf("%s: p50 and p99 are %v, want %v", name, got, want)
		}
	}
}
