package facts

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/sink"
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
	consumers, err := routes.ListConsumers(ctx, client.View(), sightings)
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
// A stream that fails doesn't hide the others.
func (r Routes) ListConsumers(ctx context.Context, view *streamview.Stream, sightings *streamview.Sightings) (all Consumers, failure error) {
	all = Consumers{Streams: r.Names, IsExact: true}
	for _, name := range r.Names {
		stream := view.Named(name).OfOrigin(r.Origin)
		listed, isComplete, err := stream.Consumers(ctx)
		listed = r.sortOutUnmatched(ctx, stream, listed)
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
func (r Routes) sortOutUnmatched(ctx context.Context, stream *streamview.Stream, all []streamview.Consumer) []streamview.Consumer {
	unmatched := slices.DeleteFunc(slices.Clone(all), r.wantsOurSubjects)
	if len(r.Patterns) == 0 || r.isMapped(stream.Name) || len(unmatched) == 0 {
		return all
	}
	info, err := stream.Info(ctx)
	if err != nil || info.Config.SubjectTransform != nil {
		return all
	}
	for i, c := range all {
		all[i].IsUnmatched = !r.wantsOurSubjects(c)
	}
	if r.isOursAlone(ctx, stream, info.Config, unmatched) {
		return all
	}
	return slices.DeleteFunc(all, func(c streamview.Consumer) bool { return c.IsUnmatched })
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
		last, _ := stream.Last(ctx, c.Filters()...) // a message that can't be read is no evidence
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
		if stuck != nil && (stuck.IsSought || r.wantsOurSubjects(c)) {
			consumers[i].Stuck = stuck
		}
	}
	return nil
}

// findOverruns sets the field Overrun of each consumer. The caller must have fetched the states before the consumers.
func (r Routes) findOverruns(ctx context.Context, view *streamview.Stream, states []jetstream.StreamInfo, consumers []streamview.Consumer) (err error) {
	for _, state := range states {
		for i, c := range consumers {
			if c.Stream != state.Config.Name || !r.wantsOurSubjects(c) {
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
