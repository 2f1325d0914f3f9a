package audit

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// briefSearchTime is how long the relay waits for the list of consumers, if it has no reason to think that one will miss events.
const briefSearchTime = time.Second

// consumerSearch describes a search for the consumers that are beyond the end of a stream.
type consumerSearch struct {
	stream string
	// resendsUntil is the highest sequence that the sender is about to fill again with the same event, or 0.
	resendsUntil uint64
	// isBrief limits the search to briefSearchTime. One consumer that doesn't answer then makes the whole listing time out, so that no
	// consumer is checked.
	isBrief bool
}

// newConsumerInspection returns the inspection that records the consumers of a stream that would skip events. It reads the consumers
// only while the sender waits, with the sender's waitCtx: new messages make the stream's end meaningless.
func (a *Auditor) newConsumerInspection(waitCtx context.Context, search consumerSearch, deadline time.Time) inspection {
	margin := marginBefore(deadline) // once for confirming, and once for recording
	searchDeadline := deadline.Add(-2 * margin)
	if search.isBrief && time.Until(searchDeadline) > briefSearchTime {
		searchDeadline = time.Now().Add(briefSearchTime)
	}
	return func(session context.Context) error {
		found := slices.DeleteFunc(a.compareConsumers(waitCtx, search, searchDeadline), func(ahead streamview.ConsumerAhead) bool {
			_, last := ahead.Skipped()
			return last <= search.resendsUntil
		})
		records, err := a.judgeConsumers(session, search.stream, found, deadline.Add(-margin))
		if err != nil || len(records) == 0 {
			return err
		}
		return a.reportConsumers(session, records)
	}
}

// FindConsumersAhead returns the findings that InspectConsumers would record. It is for a command, for which no event waits, and
// needs no Run.
func (a *Auditor) FindConsumersAhead(ctx context.Context, stream string) ([]provenance.ConsumerAhead, error) {
	const listingTime = 15 * time.Second
	const confirmingTime = 10 * time.Second
	found := a.compareConsumers(ctx, consumerSearch{stream: stream}, time.Now().Add(listingTime))
	return a.judgeConsumers(ctx, stream, found, time.Now().Add(confirmingTime))
}

// compareConsumers returns the consumers that are ahead. It stops searching at the deadline, and logs why any weren't compared.
func (a *Auditor) compareConsumers(ctx context.Context, search consumerSearch, deadline time.Time) (found []streamview.ConsumerAhead) {
	stream := search.stream
	limited, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	request := requestKind{stream: stream, listsConsumers: true, isBrief: search.isBrief}
	err := a.unanswered.begin(request)
	if err == nil {
		found, err = a.config.Client.View().Named(stream).FindConsumersAhead(limited)
		if !errors.Is(err, streamview.ErrListUnanswered) {
			a.unanswered.noteAnswered(request)
		}
	}
	isInterrupted := ctx.Err() != nil && time.Now().Before(deadline)
	if err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) && !isInterrupted {
		reason := "events must not wait any longer"
		if search.isBrief {
			reason = "the relay doesn't wait, since there is no sign that a consumer could miss events"
		}
		a.config.Report.Log.Info("continuing without comparing the consumers with the stream's end", "stream", stream, "error", err, "reason", reason)
	}
	return found
}

// judgeConsumers returns the records of those consumers that will skip events. No event is published before the deadline.
func (a *Auditor) judgeConsumers(ctx context.Context, stream string, found []streamview.ConsumerAhead,
	deadline time.Time) (records []provenance.ConsumerAhead, err error) {
	if len(found) == 0 {
		return nil, nil
	}
	if found, err = a.dropKnownAndUnrelated(ctx, stream, found); err != nil {
		return nil, err
	}
	// A consumer skips nothing if resent events get their old sequences. The audit can confirm that only before the first is sent.
	if time.Now().Before(deadline) {
		if found, err = a.watchConsumers(ctx, found); err != nil {
			return nil, err
		}
	}
	limited, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	for _, ahead := range a.config.Client.View().Named(stream).ConfirmConsumersAhead(limited, found) {
		records = append(records, provenance.NewConsumerAhead(ahead))
	}
	return records, context.Cause(ctx)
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
