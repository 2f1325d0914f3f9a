package startup

import (
	"errors"
	"testing"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

var (
	stopped = record.Checkpoint{}
	crashed = recovery.WithoutCleanStop(stopped)
)

func TestMustAwaitCopies(t *testing.T) {
	for name, c := range map[string]struct {
		plan            recovery.Plan
		isInterim, want bool
	}{
		"a crash":                      {recovery.Plan{Checkpoint: crashed}, false, false},
		"shifted events":               {recovery.Plan{Checkpoint: stopped, AwaitCopies: true}, false, true},
		"a change after a crash":       {recovery.Plan{Checkpoint: crashed}, true, true},
		"a change during a clean stop": {recovery.Plan{Checkpoint: stopped}, true, false},
	} {
		if got := mustAwaitCopies(c.plan, c.isInterim); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestCompareHolds(t *testing.T) {
	before := hold{checkpoint: record.Checkpoint{Sequence: 40}, plan: recovery.Plan{Confirmed: 100}, epoch: 7}
	for name, c := range map[string]struct {
		change func(*hold)
		want   error
	}{
		"nothing":                     {func(*hold) {}, nil},
		"the stream has lost some":    {func(h *hold) { h.checkpoint.Sequence = 30 }, window.ErrForgotten},
		"another relay has claimed":   {func(h *hold) { h.epoch++ }, checkpoint.ErrSuperseded},
		"the publication has changed": {func(h *hold) { h.plan.Missed = "why" }, errclass.ErrMissed},
		"the slot was advanced":       {func(h *hold) { h.plan.Confirmed++ }, errclass.ErrMissed},
	} {
		after := before
		after.epoch++
		c.change(&after)
		if got := compareHolds(before, after); !errors.Is(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestBeginCheckpoint(t *testing.T) {
	now := present{timeline: 3, publication: "new", confirmed: 100}
	for name, c := range map[string]struct {
		checkpoint     record.Checkpoint
		recoversMissed bool
		want           record.Checkpoint
	}{
		"a change that nobody has judged": {record.Checkpoint{Publication: "old", Confirmed: 200}, false,
			record.Checkpoint{Timeline: 3, Publication: "old", Confirmed: 200, Bound: UnrecordedBound}},
		"a change with a backfill": {record.Checkpoint{Publication: "old", Confirmed: 50}, true,
			record.Checkpoint{Timeline: 3, Publication: "new", Confirmed: 100, Bound: UnrecordedBound}},
		"gone back, and no fingerprint": {record.Checkpoint{Bound: UnrecordedBound + 5}, false,
			record.Checkpoint{Timeline: 3, Publication: "new", Confirmed: 100, Bound: UnrecordedBound + 5}},
	} {
		if got := beginCheckpoint(c.checkpoint, c.recoversMissed, now); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestCheckMode(t *testing.T) {
	ofAny := func(cp record.Checkpoint) record.Checkpoint {
		cp.Stream = route.AnyStream
		return cp
	}
	for name, c := range map[string]struct {
		checkpoint                    record.Checkpoint
		staysAny, wasReady, isRefused bool
	}{
		"own after a crash of any":      {ofAny(crashed), false, false, true},
		"a spare that was ready":        {ofAny(crashed), false, true, false},
		"own after a clean stop of any": {ofAny(stopped), false, false, false},
		"any after a crash of any":      {ofAny(crashed), true, false, false},
		"any after a crash of own":      {crashed, true, false, false},
	} {
		if err := checkMode(c.checkpoint, c.staysAny, c.wasReady); (err != nil) != c.isRefused {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestHasSkippedWAL(t *testing.T) {
	for _, c := range []struct {
		slot  pglogrepl.LSN
		phase record.Phase
		want  bool
	}{{99, record.Streaming, false}, {100, record.Streaming, false}, {101, record.Streaming, true}, {101, record.Creating, false}} {
		if got := hasSkippedWAL(c.slot, record.Checkpoint{Phase: c.phase, Confirmed: 100}); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
