package checks

import (
	"context"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

// sharingChecks find other publishers in the relay's own stream.
var sharingChecks = onlyWith(facts.Settings.UsesOwnStream, []*Check{
	{Kind: problem.ForeignMessages, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: judgeForeignMessages},
	{Kind: problem.OtherPublishers, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: withFact(pickProgress, judgeOtherPublishers)},
	{Kind: problem.StreamShared, Scope: EachStatus, needs: []string{"nats.stream_subjects"}, judge: withOwnStream(judgeSharedSubject)},
})

func judgeForeignMessages(ctx context.Context, f *facts.Set) (Result, error) {
	progress, err := f.Progress(ctx)
	if err != nil || progress.Checkpoint == nil || !progress.Checkpoint.Foreign {
		return report(), err
	}
	record, err := f.Record(ctx)
	if err != nil {
		return report(), err
	}
	if record.HasUndoneNear(progress.Checkpoint.Sequence) {
		return report(), nil
	}
	return report(&fault.Error{What: "other clients have published on the relay's subjects, or a restore has lost events that the stream has",
		Remedy: "allow only the relay's user to publish there; or " + route.SetAny + ". After one stray message, this ends after 32 events; " +
			"if the other client has published repeatedly, stop it, and then run `outbox-relay adopt --forget-publishers`"}), nil
}

func judgeOtherPublishers(p checkpoint.Progress, _ facts.Settings) Result {
	if p.Checkpoint == nil || p.Checkpoint.Others == "" {
		return report()
	}
	return report(relay.OthersFault(p.Checkpoint.Others))
}

func judgeSharedSubject(_ context.Context, _ *facts.Set, stream sink.Description) (Result, error) {
	if stream.Stream.SharedSubject == "" {
		return report(), nil
	}
	return report(&fault.Error{What: "the relay never publishes on " + stream.Stream.SharedSubject +
		", so it expects other publishers: events are sent one at a time to keep their order, which is much slower"}), nil
}
