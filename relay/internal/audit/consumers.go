package audit

import (
	"context"
	"errors"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/streamview"
)

// InspectConsumers records the consumers of a stream that would skip events. It returns no error of NATS.
// resendsUntil is the highest sequence that the sender is about to fill again with the same event, or 0.
func (a *Auditor) InspectConsumers(ctx context.Context, stream string, resendsUntil uint64) error {
	found, err := a.FindConsumersAhead(ctx, stream, resendsUntil)
	if err != nil || len(found) == 0 {
		return err
	}
	return a.reportConsumers(ctx, found)
}

// FindConsumersAhead returns what InspectConsumers would report. It finds nothing if the consumers can't be read.
func (a *Auditor) FindConsumersAhead(ctx context.Context, stream string, resendsUntil uint64) (records []provenance.ConsumerAhead, _ error) {
	view := a.config.Client.View().Named(stream)
	found, err := view.FindConsumersAhead(ctx)
	if route.IsTransient(err) && !errors.Is(err, jetstream.ErrStreamNotFound) && ctx.Err() == nil {
		a.config.Report.Log.Info("continuing without comparing the consumers with the stream's end", "stream", stream, "error", err)
	}
	found = slices.DeleteFunc(found, func(ahead streamview.ConsumerAhead) bool {
		_, last := ahead.Skipped()
		return last <= resendsUntil
	})
	if len(found) == 0 {
		return nil, nil
	}
	if found, err = a.dropKnownAndUnrelated(ctx, stream, found); err != nil {
		return nil, err
	}
	if found, err = a.watchRefill(ctx, found); err != nil {
		return nil, err
	}
	found, err = view.ConfirmConsumersAhead(ctx, found)
	for _, ahead := range found {
		records = append(records, provenance.NewConsumerAhead(ahead))
	}
	return records, err
}

// dropKnownAndUnrelated removes the consumers that are recorded already, or match none of the outbox's subjects.
func (a *Auditor) dropKnownAndUnrelated(ctx context.Context, stream string, found []streamview.ConsumerAhead) ([]streamview.ConsumerAhead, error) {
	var recorded provenance.Facts
	err := a.config.UseFacts(ctx, func(_ context.Context, facts *provenance.Record) error {
		recorded = facts.Facts
		return nil
	})
	if err != nil {
		return nil, err
	}
	subjects := a.listSubjects(ctx)
	isMapped := slices.ContainsFunc(recorded.Mappings, func(m route.Mapping) bool { return m.Stream == stream })
	return slices.DeleteFunc(found, func(ahead streamview.ConsumerAhead) bool {
		areSubjectsKnown := len(subjects) > 0 && !isMapped && ahead.Stream.Config.SubjectTransform == nil
		return isCovered(ahead, recorded.ConsumersAhead) || areSubjectsKnown && !slices.ContainsFunc(subjects, ahead.Consumer.Overlaps)
	}), nil
}

func isCovered(ahead streamview.ConsumerAhead, records []provenance.ConsumerAhead) bool {
	return slices.ContainsFunc(records, func(known provenance.ConsumerAhead) bool { return known.Covers(ahead) })
}

// listSubjects returns patterns of the outbox's subjects, or none if they aren't known.
func (a *Auditor) listSubjects(ctx context.Context) []string {
	if len(a.config.Patterns) > 0 || a.config.RecentSubjects == nil {
		return a.config.Patterns
	}
	subjects, _ := a.config.RecentSubjects(ctx) // without them, every consumer counts
	return subjects
}

// reportConsumers records and logs the findings.
func (a *Auditor) reportConsumers(ctx context.Context, found []provenance.ConsumerAhead) error {
	return a.config.UseFacts(ctx, func(ctx context.Context, facts *provenance.Record) error {
		added, err := facts.NoteConsumersAhead(ctx, found...)
		for _, consumer := range added {
			f := consumer.Describe(a.config.Checkpoint.Stream == route.AnyStream)
			a.config.Report.Log.Error("found a consumer beyond the end of its stream", "reason", f.What, "remedy", f.Remedy)
		}
		a.config.Report.Board.AskForSurvey()
		return err
	})
}
