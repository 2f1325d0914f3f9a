package ops

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/ops/internal/facts"
	"outbox-relay/relay"
)

// The relay that holds the slot writes into its checkpoint why events wait. So a command gives the same verdict on any machine, and can name
// values of rows, which HTTP hides.

// sharedKinds leaves out the problems of the recorder, during which nothing can be written there. Commands find those as NotAdvancing.
var sharedKinds = []*problem.Kind{problem.Interrupted, problem.EventWaits, problem.EventAwaitsTable, problem.RequestAwaitsLock, problem.Invisible,
	problem.StandbySlotBehind}

// listBlockage returns the problems to share. It is empty unless this relay holds the slot.
func listBlockage(r *relay.Relay) []problem.Problem {
	return slices.DeleteFunc(r.Board().ListWithValues(), func(p problem.Problem) bool {
		isPause := p.Kind == problem.SlowStart && p.Subject == problem.PauseSubject
		return !isPause && (!slices.Contains(sharedKinds, p.Kind) || !isPublishing(r.Status().State))
	})
}

// shareBlockage keeps that record up to date until ctx ends. It connects only while there is a problem, and once more at its end.
func (a Admin) shareBlockage(ctx context.Context, r *relay.Relay) {
	var began, next time.Time // of the present blockage, and of the next write
	for wait.For(ctx, time.Second) == nil {
		isBlocked := len(listBlockage(r)) > 0
		now := time.Now()
		if isBlocked && now.Before(next) || !isBlocked && began.IsZero() {
			continue
		}
		err := a.writeBlockage(ctx, r) // the relay and its survey report a database that fails
		began = cmp.Or(began, now)
		if !isBlocked && (err == nil || now.After(next.Add(surveyInterval))) {
			began = time.Time{}
			next = time.Time{}
		} else if isBlocked {
			next = now.Add(min(now.Sub(began)/4, surveyInterval))
		}
	}
}

func (a Admin) writeBlockage(ctx context.Context, r *relay.Relay) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // a proxy may lose the connection
	defer cancel()
	return a.inspect(ctx, surveySettings(), func(f *facts.Set) error {
		blockage := newBlockage(ctx, f)
		record, err := f.Record(ctx)
		if err != nil {
			return err
		}
		problems := listBlockage(r) // after the checkpoint was read, so that none is older than it
		if len(problems) == 0 {
			return record.NoteBlockage(ctx, provenance.Blockage{})
		}
		blockage.Problems, err = json.Marshal(toProblems(problems))
		if err != nil {
			return err
		}
		return record.NoteBlockage(ctx, blockage)
	})
}

// newBlockage returns one without problems that is valid now; zero if no relay holds the slot.
func newBlockage(ctx context.Context, f *facts.Set) provenance.Blockage {
	if !f.HasRunningRelay(ctx) {
		return provenance.Blockage{}
	}
	progress, _ := f.Progress(ctx) // HasRunningRelay has read both
	slot, _ := f.Slot(ctx)
	return provenance.Blockage{Walsender: slot.Reader.PID, Checkpoint: progress.Checkpoint.UpdatedAt.UnixMicro()}
}

// readBlockage returns the recorded problems if they are still valid.
func readBlockage(ctx context.Context, f *facts.Set) ([]problem.Problem, error) {
	now := newBlockage(ctx, f)
	record, err := f.Record(ctx)
	if err != nil {
		return nil, err
	}
	var recorded []Problem
	if b := record.Blockage; b != nil && b.Walsender != 0 && b.Walsender == now.Walsender && b.Checkpoint == now.Checkpoint {
		_ = json.Unmarshal(b.Problems, &recorded) // only a relay writes it
	}
	return fromProblems(recorded), nil
}
