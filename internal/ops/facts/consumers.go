package facts

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// Consumers are the durable consumers of our streams, except consumers that read only other publishers' subjects.
type Consumers struct {
	// Listed has every consumer that was read, in the order of streamview.SortConsumers.
	Listed []streamview.Consumer
	// Streams are those whose consumers were asked for.
	Streams []string
	Count   int
	// IsExact is false if Count is a lower bound.
	IsExact bool
	// Sightings are for the checkpoint's record: see streamview.Sightings.
	Sightings map[string]time.Time
	// Replaced has the records of skipping consumers that were deleted or recreated since.
	Replaced []provenance.ConsumerAhead
}

// maxShownConsumers bounds the consumers in JSON, on the page and in metrics. It doesn't apply to the checks.
const maxShownConsumers = 100

// Shown returns the first consumers of Listed.
func (c Consumers) Shown() []streamview.Consumer {
	return c.Listed[:min(len(c.Listed), maxShownConsumers)]
}

func (r *reader) readConsumers(ctx context.Context, client *sink.Client) (Consumers, error) {
	routes, err := r.set.Routes(ctx)
	if err != nil {
		return Consumers{}, err
	}
	record, err := r.set.Record(ctx)
	if err != nil {
		return Consumers{}, err
	}
	states, _ := r.set.States(ctx) // other checks report a stream that can't be read
	sightings := &streamview.Sightings{Earlier: record.Sightings, Present: map[string]time.Time{}}
	consumers, err := routes.ListConsumers(ctx, client.View(), states, sightings)
	if r.set.Settings.MeasuresLags {
		new(streamview.LagMeter).Measure(ctx, client.View(), consumers.Shown())
	}
	err = cmp.Or(err, routes.findOverruns(ctx, client.View(), states, consumers.Listed))
	consumers.Sightings = sightings.Present
	consumers.Replaced = findReplaced(ctx, client.View(), record.ConsumersAhead)
	return consumers, err
}

// findReplaced returns the records whose consumers are known to be gone.
func findReplaced(ctx context.Context, view *streamview.Stream, records []provenance.ConsumerAhead) (replaced []provenance.ConsumerAhead) {
	byStream := map[string][]provenance.ConsumerAhead{}
	for _, ahead := range records {
		byStream[string(ahead.Stream)] = append(byStream[string(ahead.Stream)], ahead)
	}
	for name, records := range byStream {
		present, isComplete, err := view.Named(name).Consumers(ctx)
		for _, ahead := range records {
			if err == nil && isComplete && !slices.ContainsFunc(present, ahead.IsAbout) {
				replaced = append(replaced, ahead)
			}
		}
	}
	return replaced
}

// ListConsumers also reads the next message of each consumer that has made no progress lately, unless sightings is nil.
// A stream that fails doesn't hide the others. states has the streams' infos, as far as the caller has read them.
func (r Routes) ListConsumers(ctx context.Context, view *streamview.Stream, states []jetstream.StreamInfo,
	sightings *streamview.Sightings) (all Consumers, failure error) {
	all = Consumers{Streams: r.Names, IsExact: true}
	for _, name := range r.Names {
		stream := view.Named(name).OfOrigin(r.Origin)
		listed, isComplete, err := stream.Consumers(ctx)
		listed = r.sortOutUnmatched(ctx, stream, states, listed)
		for _, c := range listed {
			if c.HasSettings() {
				all.Count++
			} else {
				isComplete = false
			}
		}
		if err == nil && sightings != nil {
			err = r.findStuck(ctx, stream, listed, *sightings)
		}
		all.Listed = append(all.Listed, listed...)
		all.IsExact = all.IsExact && isComplete && err == nil
		failure = cmp.Or(failure, err)
	}
	streamview.SortConsumers(all.Listed)
	return all, failure
}

// wantsOurSubjects reports whether the consumer's filters match a subject on which the relay may publish.
func (r Routes) wantsOurSubjects(c streamview.Consumer) bool {
	return c.Accepts(streamview.AnySubject) || slices.ContainsFunc(r.Patterns, c.Overlaps) ||
		slices.ContainsFunc(r.Samples, func(s Sample) bool { return c.Accepts(s.Rows.Subject) })
}

// sortOutUnmatched handles the consumers that match none of our subjects, if it is known with which subjects the stream stores our
// events. In a stream that is ours alone, it flags them. In any other, it removes them, since they serve other publishers.
func (r Routes) sortOutUnmatched(ctx context.Context, stream *streamview.Stream, states []jetstream.StreamInfo, all []streamview.Consumer) []streamview.Consumer {
	hasFilter := func(c streamview.Consumer) bool { return !c.Accepts(streamview.AnySubject) }
	if len(r.Patterns) == 0 || r.isMapped(stream.Name) || !slices.ContainsFunc(all, hasFilter) {
		return all
	}
	info, err := findInfo(ctx, stream, states)
	if err != nil {
		return all
	}
	stored := r.applyTransform(info.Config)
	for i, c := range all {
		all[i].IsUnmatched = !stored.wantsOurSubjects(c)
	}
	unmatched := slices.DeleteFunc(slices.Clone(all), stored.wantsOurSubjects)
	if r.isOursAlone(ctx, stream, info.Config, unmatched) {
		return all
	}
	return slices.DeleteFunc(all, func(c streamview.Consumer) bool { return c.IsUnmatched })
}

// findInfo reads the stream's info, unless states has it.
func findInfo(ctx context.Context, stream *streamview.Stream, states []jetstream.StreamInfo) (jetstream.StreamInfo, error) {
	for _, state := range states {
		if state.Config.Name == stream.Name {
			return state, nil
		}
	}
	return stream.Info(ctx)
}

// applyTransform returns the routes with the subjects under which a stream stores our events.
func (r Routes) applyTransform(config jetstream.StreamConfig) Routes {
	if config.SubjectTransform == nil {
		return r
	}
	transform := route.Transform{Source: config.SubjectTransform.Source, Destination: config.SubjectTransform.Destination}
	patterns := slices.Clone(r.Patterns)
	for _, sample := range r.Samples {
		patterns = append(patterns, sample.Rows.Subject)
	}
	r.Patterns = nil
	r.Samples = nil
	for _, pattern := range patterns {
		r.Patterns = append(r.Patterns, transform.ApplyToPattern(pattern)...)
	}
	return r
}

// sampledConsumers bounds the consumers whose last message isOursAlone reads.
const sampledConsumers = 8

// isOursAlone reports whether only the relay publishes to the stream. An unmatched filter may be for an earlier OUTBOX_SUBJECT,
// so it checks whether the filter's last message is one of our events. Without such messages, the stream's settings decide.
func (r Routes) isOursAlone(ctx context.Context, stream *streamview.Stream, config jetstream.StreamConfig, unmatched []streamview.Consumer) bool {
	if !r.IsOwn || r.IsExclusive {
		return r.IsOwn
	}
	hasHadEvents := false
	for _, c := range unmatched[:min(len(unmatched), sampledConsumers)] {
		last, _ := stream.ProtectingLeafLink().Last(ctx, c.Filters()...) // a message that can't be read is no evidence
		if last == nil {
			continue
		}
		if _, isEvent := last.Position(); !isEvent {
			return false
		}
		hasHadEvents = true
	}
	hasOtherSubject := slices.ContainsFunc(config.Subjects, func(subject string) bool { return !r.overlaps(subject) })
	return hasHadEvents || !hasOtherSubject || config.Metadata[streamview.OwnerSlotKey] != ""
}

// findStuck fills in Stuck. If a consumer's filters don't show that it gets our events, the message that it is stuck at must.
func (r Routes) findStuck(ctx context.Context, stream *streamview.Stream, consumers []streamview.Consumer, sightings streamview.Sightings) error {
	if !slices.ContainsFunc(consumers, streamview.Consumer.MayBeStuck) {
		return nil
	}
	info, err := stream.Info(ctx)
	if err != nil {
		return err
	}
	for i, c := range consumers {
		stuck, err := stream.FindStuck(ctx, info, c, sightings)
		if err != nil {
			return err
		}
		if stuck != nil && (stuck.IsSought || r.applyTransform(info.Config).wantsOurSubjects(c)) {
			consumers[i].Stuck = stuck
		}
	}
	return nil
}

// findOverruns sets the field Overrun of each consumer. The caller must have fetched the states before the consumers.
func (r Routes) findOverruns(ctx context.Context, view *streamview.Stream, states []jetstream.StreamInfo, consumers []streamview.Consumer) (err error) {
	for _, state := range states {
		stored := r.applyTransform(state.Config)
		for i, c := range consumers {
			if c.Stream != state.Config.Name || !stored.wantsOurSubjects(c) {
				continue
			}
			if consumers[i].Overrun, err = view.Named(c.Stream).FindOverrun(ctx, state, c); err != nil {
				return err
			}
		}
	}
	return nil
}

// NameConsumer adds the stream to a consumer's name if there are several streams.
func NameConsumer(c streamview.Consumer, streams []string) string {
	if len(streams) > 1 {
		return c.Name + " of stream " + c.Stream
	}
	return c.Name
}
