package streamview

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/sink/route"
)

// Lookup finds the streams of subjects. It asks no question twice, so it serves for one moment only. Not safe for concurrent use.
type Lookup struct {
	view     *Stream
	names    map[string][]string // by subject
	namesErr error               // the first request for names that has failed; the others would fail as slowly
	streams  map[string]lookedUp // by name
	// unrouted has the latest patterns that overlap no stream.
	unrouted []string
}

type lookedUp struct {
	stream *route.Stream // nil if err is set
	err    error
}

// NewLookup returns a lookup on the reader's connection.
func (s *Stream) NewLookup() *Lookup {
	return &Lookup{view: s, names: map[string][]string{}, streams: map[string]lookedUp{}}
}

// maxUnrouted limits the length of Lookup.unrouted.
const maxUnrouted = 64

// ListNames returns the names of the streams whose subjects overlap the pattern. Subjects can be as many as events, so it asks
// NATS only if the answer doesn't follow from earlier ones.
func (l *Lookup) ListNames(ctx context.Context, pattern string) ([]string, error) {
	if stream := l.findKnownStream(pattern); stream != nil && l.namesErr == nil {
		return []string{stream.Name}, nil
	}
	if route.MatchesAny(l.unrouted, pattern) {
		return nil, nil
	}
	names, err := l.requestNames(ctx, pattern)
	if err == nil && len(names) == 0 {
		l.noteUnrouted(ctx, pattern)
	}
	return names, err
}

// findKnownStream returns the stream that has every subject of the pattern, if it was read. The streams of an account can't overlap.
func (l *Lookup) findKnownStream(pattern string) *route.Stream {
	for _, known := range l.streams {
		if known.err == nil && known.stream.Has(pattern) {
			return known.stream
		}
	}
	return nil
}

// noteUnrouted remembers that a pattern overlaps no stream. If a similar one doesn't either, it asks whether that holds for all of
// their kind, as it does when NATS maps them.
func (l *Lookup) noteUnrouted(ctx context.Context, pattern string) {
	wider := route.Widen(pattern, l.unrouted)
	if names, err := l.requestNames(ctx, wider); err == nil && len(names) == 0 {
		pattern = wider
	}
	l.unrouted = append(l.unrouted[max(0, len(l.unrouted)+1-maxUnrouted):], pattern)
}

func (l *Lookup) requestNames(ctx context.Context, pattern string) ([]string, error) {
	if names, isKnown := l.names[pattern]; isKnown {
		return names, nil
	}
	var answer struct{ Streams []string }
	if l.namesErr == nil {
		l.namesErr = l.view.callJSON(ctx, "STREAM.NAMES", map[string]string{"subject": pattern}, &answer)
	}
	if l.namesErr != nil {
		return nil, fmt.Errorf("ask JetStream for the stream of a subject: %w", l.namesErr)
	}
	l.names[pattern] = answer.Streams
	return answer.Streams, nil
}

// FindStreams returns the stream that has the subject or, if none has, those that it has reached by one of the mappings.
// If there is none, the error is route.ErrNoStream.
func (l *Lookup) FindStreams(ctx context.Context, subject string, mappings []route.Mapping) ([]*route.Stream, error) {
	if stream := l.findKnownStream(subject); stream != nil {
		return []*route.Stream{stream}, nil
	}
	mappings = slices.DeleteFunc(slices.Clone(mappings), func(m route.Mapping) bool { return !route.MatchesAny([]string{m.Subject}, subject) })
	pattern := subject
	if len(mappings) > 0 { // one request serves all aggregates
		pattern = mappings[0].Subject
	}
	names, err := l.ListNames(ctx, pattern)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		stream, err := l.ReadStream(ctx, name)
		if err != nil {
			return nil, err
		}
		if stream.Has(subject) { // the streams of an account can't overlap
			return []*route.Stream{stream}, nil
		}
	}
	return l.readMapped(ctx, mappings)
}

func (l *Lookup) readMapped(ctx context.Context, mappings []route.Mapping) (streams []*route.Stream, _ error) {
	for _, m := range mappings {
		switch stream, err := l.ReadStream(ctx, m.Stream); {
		case err == nil:
			streams = append(streams, stream)
		case !errors.Is(err, route.ErrNotInAccount):
			return nil, err
		case m.IsRemote:
			streams = append(streams, &route.Stream{Name: m.Stream, Unreadable: err})
		}
	}
	if len(streams) == 0 {
		return nil, route.ErrNoStream
	}
	return streams, nil
}

// ReadStream returns a stream's settings, or an error such as route.ErrNotInAccount.
func (l *Lookup) ReadStream(ctx context.Context, name string) (*route.Stream, error) {
	known, isKnown := l.streams[name]
	if !isKnown {
		known.stream, known.err = l.view.Named(name).readRoute(ctx)
		l.streams[name] = known
	}
	return known.stream, known.err
}

func (s *Stream) readRoute(ctx context.Context) (*route.Stream, error) {
	info, err := s.Info(ctx)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil, route.ErrNotInAccount
	}
	if err != nil {
		return nil, err
	}
	c := info.Config
	found := &route.Stream{Name: s.Name, Subjects: c.Subjects, NoAck: c.NoAck, AllowsTTL: c.AllowMsgTTL, MaxMsgSize: int(c.MaxMsgSize),
		IsClustered: IsClustered(&info), Limits: LimitsOf(c), NeedsInterest: c.Retention == jetstream.InterestPolicy && !s.IgnoresInterest}
	if t := c.SubjectTransform; t != nil {
		found.Transform = route.Transform{Source: t.Source, Destination: t.Destination}
	}
	if found.NeedsInterest {
		found.Filters, found.FiltersErr = s.ListFilters(ctx)
	}
	return found, nil
}

// LimitsOf returns the settings that matter when a stream is full.
func LimitsOf(c jetstream.StreamConfig) route.Limits {
	return route.Limits{Stream: c.Name, MaxMsgs: c.MaxMsgs, MaxBytes: c.MaxBytes, MaxAge: c.MaxAge, DeniesPurge: c.DenyPurge,
		RefusesWhenFull: c.Discard == jetstream.DiscardNew, FreesOnAck: c.Retention != jetstream.LimitsPolicy}
}

// ListFilters returns the filters of the consumers. If some can't be read, it returns the others' with an error.
func (s *Stream) ListFilters(ctx context.Context) (filters []string, err error) {
	consumers, isComplete, err := s.listConsumers(ctx)
	if err == nil && !isComplete {
		err = fmt.Errorf("only %d consumers of stream %s were listed", len(consumers), s.Name)
	}
	for _, consumer := range consumers {
		if consumer.Missing {
			err = fmt.Errorf("the servers of consumer %s don't answer", consumer.Name)
			continue
		}
		filters = append(filters, consumer.Filters()...)
	}
	return filters, err
}
