package facts

import (
	"cmp"
	"context"
	"slices"
	"time"

	"outbox-relay/internal/streamview"
	"outbox-relay/sink"
)

// listedConsumers bounds the consumers in JSON, on the page and in metrics.
const listedConsumers = 100

// Consumers are the durable consumers of our streams, without those that can't get our events.
type Consumers struct {
	// Listed begins with the largest backlog.
	Listed []streamview.Consumer
	// Streams are those whose consumers were asked for.
	Streams []string
	Count   int
	// IsExact is false if Count is a lower bound.
	IsExact bool
	// Sightings are for the checkpoint's record: see streamview.Sightings.
	Sightings map[string]time.Time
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
	sightings := &streamview.Sightings{Earlier: record.Sightings, Present: map[string]time.Time{}}
	consumers, err := routes.ListConsumers(ctx, client.View(), sightings)
	consumers.Sightings = sightings.Present
	return consumers, err
}

// ListConsumers also reads the next message of each consumer that has made no progress lately, unless sightings is nil.
// A stream that fails doesn't hide the others.
func (r Routes) ListConsumers(ctx context.Context, view *streamview.Stream, sightings *streamview.Sightings) (all Consumers, failure error) {
	all = Consumers{Streams: r.Names, IsExact: true}
	for _, name := range r.Names {
		stream := view.Named(name).OfOrigin(r.Origin)
		listed, isComplete, err := stream.Consumers(ctx)
		listed = r.dropNeighbours(ctx, stream, listed)
		for _, c := range listed {
			if c.HasSettings() {
				all.Count++
			} else {
				isComplete = false
			}
		}
		listed = listed[:min(len(listed), listedConsumers)]
		if err == nil && sightings != nil {
			err = r.findStuck(ctx, stream, listed, *sightings)
		}
		all.Listed = append(all.Listed, listed...)
		all.IsExact = all.IsExact && isComplete && err == nil
		failure = cmp.Or(failure, err)
	}
	streamview.SortConsumers(all.Listed)
	all.Listed = all.Listed[:min(len(all.Listed), listedConsumers)]
	return all, failure
}

// wantsOurSubjects reports whether the consumer's filters match a subject on which the relay may publish.
func (r Routes) wantsOurSubjects(c streamview.Consumer) bool {
	return c.Accepts(streamview.AnySubject) || slices.ContainsFunc(r.Patterns, c.Overlaps) ||
		slices.ContainsFunc(r.Samples, func(s Sample) bool { return c.Accepts(s.Rows.Subject) })
}

// dropNeighbours removes the consumers of other subjects, if it is known with which subjects the stream stores our events.
func (r Routes) dropNeighbours(ctx context.Context, stream *streamview.Stream, all []streamview.Consumer) []streamview.Consumer {
	isNeighbour := func(c streamview.Consumer) bool { return !r.wantsOurSubjects(c) }
	if len(r.Patterns) == 0 || r.isMapped(stream.Name) || !slices.ContainsFunc(all, isNeighbour) {
		return all
	}
	if info, err := stream.Info(ctx); err != nil || info.Config.SubjectTransform != nil {
		return all
	}
	return slices.DeleteFunc(all, isNeighbour)
}

// findStuck fills in Stuck. If a consumer's filters don't show that it gets our events, the message that it is stuck at must.
func (r Routes) findStuck(ctx context.Context, stream *streamview.Stream, consumers []streamview.Consumer, sightings streamview.Sightings) error {
	for i, c := range consumers {
		stuck, err := stream.FindStuck(ctx, c, sightings)
		if err != nil {
			return err
		}
		if stuck != nil && (stuck.IsSought || r.wantsOurSubjects(c)) {
			consumers[i].Stuck = stuck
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
