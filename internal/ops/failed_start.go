package ops

import (
	"context"
	"encoding/json"
	"time"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay"
)

// From another machine, a relay that has halted or can't begin a session looks like no relay at all. So it writes its reason into
// the checkpoint, as blockage.go does for a relay that holds the slot.

// shareFailedStart renews that record while the reason lasts, until ctx ends.
func (a Admin) shareFailedStart(ctx context.Context, r *relay.Relay) {
	for wait.For(ctx, blockageRenewal) == nil {
		state := r.Status().State
		reason, isBlocked := problem.FirstBlocking(r.Board().ListWithValues())
		if isBlocked && (state == relay.Starting || state == relay.Halted) && time.Since(reason.Since) >= blockageRenewal {
			_ = a.writeFailedStart(ctx, reason) // often the reason is that Postgres can't be reached
		}
	}
}

func (a Admin) writeFailedStart(ctx context.Context, reason problem.Problem) error {
	ctx, cancel := context.WithTimeout(ctx, blockageValidity)
	defer cancel()
	encoded, err := json.Marshal(toProblems([]problem.Problem{reason}))
	if err != nil {
		return err
	}
	return a.inspect(ctx, surveySettings(), func(f *facts.Set) error {
		record, err := f.Record(ctx)
		if err != nil || f.HasRunningRelay(ctx) {
			return err
		}
		return record.NoteFailedStart(ctx, provenance.Blockage{Problems: encoded, Expires: record.Now.At.Add(blockageValidity).UnixMicro()})
	})
}

// readFailedStart returns nil if no valid reason is recorded.
func readFailedStart(ctx context.Context, f *facts.Set) *problem.Problem {
	record, err := f.Record(ctx) // readBlockage reports a failure
	if err != nil || record.FailedStart == nil || record.Now.At.UnixMicro() >= record.FailedStart.Expires {
		return nil
	}
	var recorded []Problem
	_ = json.Unmarshal(record.FailedStart.Problems, &recorded) // only a relay writes it
	if reasons := fromProblems(recorded); len(reasons) > 0 {
		return &reasons[0]
	}
	return nil
}
