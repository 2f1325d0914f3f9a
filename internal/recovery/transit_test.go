package recovery

import (
	"testing"

	"outbox-relay/checkpoint/record"
	"outbox-relay/sink/window"
)

func TestClaims(t *testing.T) {
	var h Claims
	for _, c := range []struct {
		name         string
		epoch        int64
		timeline     int32
		followsOther bool
	}{
		{"a new process", 1, 1, true},
		{"the next epoch", 2, 1, false},
		{"a missed epoch", 4, 1, true},
		{"the next epoch after a failover", 5, 2, true},
		{"the next epoch on the new timeline", 6, 2, false},
	} {
		if got := h.Claim(c.epoch, c.timeline); got != c.followsOther {
			t.Errorf("%s: follows another process: %t", c.name, got)
		}
	}
}

func TestCleanStop(t *testing.T) {
	stray := window.Found{Unmatched: []window.Message{{Stranger: "events.a.b"}}}
	lostEvent := window.Found{Unmatched: []window.Message{{ID: "7"}}}
	crashed := WithoutCleanStop(record.Checkpoint{})
	stopped := AfterCleanStop(crashed)
	if !FollowsCleanStop(stopped, stray) || FollowsCleanStop(crashed, stray) || FollowsCleanStop(stopped, lostEvent) ||
		FollowsCleanStop(stopped, window.Found{Proved: 1}) {
		t.Error("only a checkpoint without a bound and without later events shows a clean stop")
	}
}
