package ops

import (
	"context"
	"slices"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/problem"
	"outbox-relay/outbox"
	"outbox-relay/replication"
)

// Limits of what status shows and waits for, and of what it calls a problem.
const (
	listedFailures = 5               // in failures
	streamTimeout  = 5 * time.Second // for NATS to answer
	relayTimeout   = 2 * time.Second // for the relay of this machine to answer
	// abandonedAfter is how long no relay has read from a slot before the advice includes dropping it.
	abandonedAfter = 24 * time.Hour
	standsAfter    = time.Minute // without an advance of the checkpoint, while rows wait, before that is a problem
)

// Status prints the state of the relay, for people or as JSON. An error says that Postgres could not be
// asked; problems that were found are none.
func (a Admin) Status(ctx context.Context, asJSON bool) error {
	status, err := a.read(ctx, func(finder) bool { return true })
	if err != nil {
		return err
	}
	return show(a.Out, &status, asJSON)
}

// read asks Postgres, the relay of this machine and NATS, in this order, and runs the finders that are wanted. Only
// Postgres has to answer.
func (a Admin) read(ctx context.Context, isWanted func(finder) bool) (s Status, err error) {
	err = a.inspect(ctx, outbox.CensusSettings(), func(in *inspection) error {
		if err := in.tryCount(ctx, in.admin.count); err != nil {
			return err
		}
		var reported []problem.Problem
		in.status.Relay, reported = in.askRelays(ctx)
		_, in.blocked = problem.FirstBlocking(reported)
		if !a.withoutNATS {
			withStreams := in.admin.withStreams(in.conn)
			reported = append(reported, withStreams.readStreams(ctx, in.status)...)
			in.blocked = in.blocked || slices.ContainsFunc(reported, func(p problem.Problem) bool { return p.Kind == problem.EventWaits })
			if in.status.Stream.Error == nil {
				in.status.Consumers = new(withStreams.readConsumers(ctx, in.newSightings()))
			}
			in.blocked = in.blocked || in.status.Stream.Error != nil && !in.status.Stream.isUnreadable
		}
		found := append(reported, in.run(ctx, isWanted)...)
		s = *in.status
		s.setProblems(found)
		return nil
	})
	if ctx.Err() != nil {
		return s, context.Cause(ctx)
	}
	return s, err
}

func (s *Status) setProblems(found []problem.Problem) {
	problem.Sort(found)
	s.found, s.Problems = found, toProblems(found)
}

// toProblems returns problems as they are in JSON. The result is never nil.
func toProblems(found []problem.Problem) []Problem {
	listed := []Problem{}
	for _, p := range found {
		listed = append(listed, Problem{What: p.What, Remedy: p.Fault().PrintableRemedy(), Kind: p.Kind.Name, Effect: string(p.Kind.Effect)})
	}
	return listed
}

// take fills in what Postgres says of slot, checkpoint, batch and leftovers.
func (s *Status) take(slot *replication.Slot, p checkpoint.Progress) {
	s.At, s.slot = p.At.UTC(), slot
	s.Leftovers = LeftoversStatus{Waiting: p.Waiting, Refused: p.Refused, Kept: p.Kept}
	if p.Refused > 0 {
		s.Leftovers.Refusal = &p.Refusal
	}
	if slot != nil {
		s.Slot = &SlotStatus{Name: slot.Name, Plugin: slot.Plugin, Active: slot.Active, WALStatus: slot.WALStatus, InvalidationReason: slot.Invalidation,
			SafeWALSize: slot.SafeWALSize, RestartLSN: slot.Restart.String(), ConfirmedLSN: slot.Confirmed.String(),
			LagBytes: slot.Lag(), HeldBytes: slot.Held(), InactiveSince: slot.InactiveSince}
		if slot.Reader.PID != 0 {
			s.Slot.ActivePID = &slot.Reader.PID
		}
	}
	if c := p.Checkpoint; c != nil {
		s.Checkpoint = &CheckpointStatus{Format: c.Format, Phase: string(c.Phase), CommitLSN: c.Position.Commit.String(), Ordinal: int64(c.Position.Number()),
			ConfirmedLSN: c.Confirmed.String(), Stream: c.Stream, StreamSequence: int64(c.Sequence), ForeignSeen: c.Foreign,
			Backfilled: c.Backfilled, UpdatedAt: c.UpdatedAt.UTC(), AgeSeconds: p.At.Sub(c.UpdatedAt).Seconds()}
		if c.Others != "" {
			s.Checkpoint.OthersSubject = &c.Others
		}
	}
	if b := p.Batch; b != nil {
		s.Batch = &BatchStatus{Kind: string(b.Kind), Rows: b.Rows, Done: b.Done, RecordedAt: b.RecordedAt.UTC(), AgeSeconds: p.At.Sub(b.RecordedAt).Seconds()}
		if b.Run != "" {
			s.Batch.Run = &b.Run
		}
	}
}
