package audit

import (
	"context"
	"errors"
	"slices"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/streamview"

	"github.com/nats-io/nats.go/jetstream"
)

// InspectConsumers records the consumers of a stream that would skip events. It returns only errors of Postgres.
// resendsUntil is the highest sequence that the sender is about to fill again with the same event, or 0.
func (a *Auditor) InspectConsumers(ctx context.Context, stream string, resendsUntil uint64) error {
	found, err := a.FindOverruns(ctx, stream, resendsUntil)
	if err != nil {
		return err
	}
	return a.RecordOverruns(ctx, found)
}

// FindOverruns is InspectConsumers without the record. It finds nothing if the consumers can't be read.
func (a *Auditor) FindOverruns(ctx context.Context, stream string, resendsUntil uint64) ([]streamview.Overrun, error) {
	view := a.config.Client.View().Named(stream)
	found, err := view.FindOverruns(ctx)
	if route.IsTransient(err) && !errors.Is(err, jetstream.ErrStreamNotFound) && ctx.Err() == nil {
		a.config.Report.Log.Info("continuing without comparing the consumers with the stream's end", "stream", stream, "error", err)
	}
	found = slices.DeleteFunc(found, func(o streamview.Overrun) bool {
		_, last := o.Skipped()
		return last <= resendsUntil
	})
	if len(found) == 0 {
		return nil, nil
	}
	var recorded provenance.Facts
	err = a.config.UseFacts(ctx, func(_ context.Context, facts *provenance.Record) error {
		recorded = facts.Facts
		return nil
	})
	if err != nil {
		return nil, err
	}
	subjects := a.listSubjects(ctx)
	isMapped := slices.ContainsFunc(recorded.Mappings, func(m route.Mapping) bool { return m.Stream == stream })
	found = slices.DeleteFunc(found, func(o streamview.Overrun) bool {
		isRecorded := slices.ContainsFunc(recorded.ConsumersAhead, func(known provenance.ConsumerAhead) bool { return known.Covers(o) })
		areSubjectsKnown := len(subjects) > 0 && !isMapped && o.Stream.Config.SubjectTransform == nil
		return isRecorded || areSubjectsKnown && !slices.ContainsFunc(subjects, o.Consumer.Overlaps)
	})
	return view.ConfirmOverruns(ctx, a.watchRefilled(found))
}

// listSubjects returns patterns of the outbox's subjects, or none if they aren't known.
func (a *Auditor) listSubjects(ctx context.Context) []string {
	if len(a.config.Patterns) > 0 || a.config.RecentSubjects == nil {
		return a.config.Patterns
	}
	subjects, _ := a.config.RecentSubjects(ctx) // without them, every consumer counts
	return subjects
}

// RecordOverruns records and logs the result of FindOverruns.
func (a *Auditor) RecordOverruns(ctx context.Context, found []streamview.Overrun) error {
	if len(found) == 0 {
		return nil
	}
	return a.config.UseFacts(ctx, func(ctx context.Context, facts *provenance.Record) error {
		added, err := facts.NoteConsumersAhead(ctx, found)
		for _, consumer := range added {
			f := consumer.Fault()
			a.config.Report.Log.Error("found a consumer beyond the end of its stream", "reason", f.What, "remedy", f.Remedy)
		}
		a.config.Report.Board.AskForSurvey()
		return err
	})
}
