package transit

import (
	"testing"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/recovery"
	"outbox-relay/sink/window"
)

func TestClaims(t *testing.T) {
	var h History
	promoted := time.Unix(100, 0)
	if !h.Claim(1, 1, time.Unix(1, 0)) || !h.Claim(3, 1, time.Unix(2, 0)) {
		t.Error("a new process, or one that has missed an epoch, follows no other")
	}
	h.EndSession(40)
	if !h.LostClaimUntil(41, true).IsZero() {
		t.Error("a claim is lost without a failover")
	}
	if h.Claim(4, 2, promoted) || h.Claim(5, 2, promoted.Add(time.Minute)) {
		t.Error("consecutive epochs follow another process")
	}
	if !h.LostClaimUntil(40, false).IsZero() {
		t.Error("it waits although the stream is as it left it")
	}
	if !h.LostClaimUntil(41, false).Equal(promoted) || !h.LostClaimUntil(40, true).Equal(promoted) {
		t.Error("a stream that has grown, or a work queue, isn't awaited from the first claim on")
	}
}

func TestShifts(t *testing.T) {
	streaming := record.Checkpoint{Phase: record.Streaming}
	stray := window.Found{Unmatched: []window.Message{{Stranger: "events.a.b"}}}
	lostEvent := window.Found{Unmatched: []window.Message{{ID: "7"}}}
	for name, c := range map[string]struct {
		plan     recovery.Plan
		found    window.Found
		events   int
		harmless bool
	}{
		"one event":          {recovery.Plan{Checkpoint: streaming}, stray, 1, true},
		"two events":         {recovery.Plan{Checkpoint: streaming}, stray, 2, false},
		"an unmatched event": {recovery.Plan{Checkpoint: streaming}, lostEvent, 0, false},
		"a backfill":         {recovery.Plan{Checkpoint: record.Checkpoint{Phase: record.Backfilling}}, stray, 0, false},
		"a failover":         {recovery.Plan{Checkpoint: streaming, Left: 9}, stray, 0, false},
		"forgotten messages": {recovery.Plan{Checkpoint: streaming, GoBack: &record.Older{}}, stray, 0, false},
	} {
		if got := IsShiftHarmless(c.plan, c.found, c.events); got != c.harmless {
			t.Errorf("%s: harmless %t", name, got)
		}
	}
	if !FollowsCleanStop(0, stray) || FollowsCleanStop(1, stray) || FollowsCleanStop(0, lostEvent) {
		t.Error("only a checkpoint without a bound and without later events shows a clean stop")
	}
}
