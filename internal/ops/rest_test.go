package ops

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOnlyLastingLoadProlongsTheRest(t *testing.T) {
	const s = time.Second
	type run struct{ took, queryTime, wantRest time.Duration }
	for name, runs := range map[string][]run{
		"cheap":                 {{s / 100, s / 100, 3 * s}, {s / 100, s / 100, 3 * s}},
		"much work for NATS":    {{s, 0, 20 * s}, {s, 0, 20 * s}},
		"NATS keeps timing out": {{10 * s, s / 100, 30 * s}, {10 * s, s / 100, 30 * s}},
		"Postgres stalls once":  {{s / 100, s / 100, 3 * s}, {40 * s, 40 * s, 30 * s}, {s / 100, s / 100, 3 * s}},
		"many tables":           {{6 * s, 5 * s, 30 * s}, {6 * s, 5 * s, 100 * s}},
		"the longest rest":      {{60 * s, 60 * s, 30 * s}, {60 * s, 60 * s, 600 * s}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var pacer loadPacer
			for i, r := range runs {
				if rest := pacer.chooseRest(time.Now().Add(-r.took), r.queryTime); rest != r.wantRest {
					t.Errorf("%s: the rest after run %d is %s, want %s", name, i+1, rest, r.wantRest)
				}
			}
		})
	}
}
