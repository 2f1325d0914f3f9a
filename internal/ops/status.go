package ops

import (
	"context"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
	"outbox-relay/replication"
)

// Status prints the state of the relay, for people or as JSON. An error says that Postgres could not be
// asked; problems that were found are none.
func (a Admin) Status(ctx context.Context, asJSON bool) error {
	var status Status
	err := a.inspect(ctx, outbox.CensusSettings(), func(f *facts.Set) error {
		f.Settings.MeasuresLags = true
		return status.read(ctx, f)
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	return show(a.Out, &status, asJSON)
}

// read fills in the figures and the problems from the same facts. Only Postgres has to answer.
func (s *Status) read(ctx context.Context, f *facts.Set) error {
	table := f.Settings.Relay.Table
	s.Table = table.Schema + "." + table.Name
	s.AfterPublish = string(table.Mode)
	progress, err := f.Progress(ctx)
	if err != nil {
		return err
	}
	slot, err := f.Slot(ctx)
	if err != nil {
		return err
	}
	s.take(slot, progress)
	if err := s.readRows(ctx, f); err != nil {
		return err
	}
	report, _ := f.Report(ctx) // its check reports a failure
	if report.State != "" {
		s.Relay = &RelayStatus{State: string(report.State), Trouble: report.Trouble}
	}
	s.readStreams(ctx, f)
	s.found = checks.Run(ctx, f, checks.ForStatus(ctx, f)).ListProblems()
	s.Problems = addEnvFiles(toProblems(s.found))
	return nil
}

// toProblems returns problems as they are in JSON. The result is never nil.
func toProblems(found []problem.Problem) []Problem {
	listed := []Problem{}
	for _, p := range found {
		listed = append(listed, Problem{What: p.What, Remedy: p.Fault().PrintableRemedy(), Kind: p.Kind.Name, Effect: string(p.Kind.Effect),
			SQL: quote.Statement(p.SQL), Shell: p.Shell})
	}
	return listed
}

// addEnvFiles completes the commands of problems that are about to be printed.
func addEnvFiles(problems []Problem) []Problem {
	for i := range problems {
		p := &problems[i]
		p.Remedy = invocation.AddEnvFiles(p.Remedy)
		p.Shell = invocation.AddEnvFiles(p.Shell)
	}
	return problems
}

// take fills in what Postgres says of slot, checkpoint, batch and leftovers.
func (s *Status) take(slot *replication.Slot, p checkpoint.Progress) {
	s.At = p.At.UTC()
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
