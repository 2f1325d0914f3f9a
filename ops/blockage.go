package ops

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/provenance"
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
		isBlocked, now := len(listBlockage(r)) > 0, time.Now()
		if isBlocked && now.Before(next) || !isBlocked && began.IsZero() {
			continue
		}
		err := a.writeBlockage(ctx, r) // the relay and its survey report a database that fails
		if began = cmp.Or(began, now); !isBlocked && (err == nil || now.After(next.Add(surveyInterval))) {
			began, next = time.Time{}, time.Time{}
		} else if isBlocked {
			next = now.Add(min(now.Sub(began)/4, surveyInterval))
		}
	}
}

func (a Admin) writeBlockage(ctx context.Context, r *relay.Relay) error {
	return a.inspect(ctx, surveySettings(), func(in *inspection) (err error) {
		var blockage provenance.Blockage
		if problems := listBlockage(r); len(problems) > 0 { // after the checkpoint was read, so that none is older than it
			blockage = in.status.newBlockage()
			if blockage.Problems, err = json.Marshal(toProblems(problems)); err != nil {
				return err
			}
		}
		return in.facts.NoteBlockage(ctx, blockage)
	})
}

// newBlockage returns one without problems that is valid now; zero if no relay holds the slot.
func (s *Status) newBlockage() provenance.Blockage {
	if s.slot == nil || !s.slot.Active || s.Checkpoint == nil {
		return provenance.Blockage{}
	}
	return provenance.Blockage{Walsender: s.slot.Reader.PID, Checkpoint: s.Checkpoint.UpdatedAt.UnixMicro()}
}

// askRelays is askRelay, with the problems that the slot's relay has recorded. If that relay answers itself, they only add the hidden values.
func (in *inspection) askRelays(ctx context.Context) (*RelayStatus, []problem.Problem) {
	state, reported := in.admin.askRelay(ctx)
	var recorded []Problem
	if b, now := in.facts.Blockage, in.status.newBlockage(); b != nil && b.Walsender != 0 && b.Walsender == now.Walsender && b.Checkpoint == now.Checkpoint {
		_ = json.Unmarshal(b.Problems, &recorded) // only a relay writes it
	}
	for _, p := range fromProblems(recorded) {
		i := slices.IndexFunc(reported, func(own problem.Problem) bool { return own.Kind == p.Kind })
		switch {
		case i < 0 && (state == nil || state.State == string(relay.Standby)):
			reported = append(reported, p)
		case i >= 0 && quote.HideValues(p.What) != p.What:
			reported[i] = p
		}
	}
	return state, reported
}
