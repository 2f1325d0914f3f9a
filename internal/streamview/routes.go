package streamview

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/route"
)

// Lookup finds the streams of subjects. It asks no question twice, so it serves for one moment only. Not safe for concurrent use.
type Lookup struct {
	view     *Stream
	names    map[string][]string // by subject
	namesErr error               // the first request for names that has failed; the others would fail as slowly
	streams  map[string]lookedUp // by name
}

type lookedUp struct {
	stream *route.Stream // also set with an error, as far as it was read
	err    error
}

// NewLookup returns a lookup on the reader's connection.
func (s *Stream) NewLookup() *Lookup {
	return &Lookup{view: s, names: map[string][]string{}, streams: map[string]lookedUp{}}
}

// ListNames returns the names of the streams whose subjects overlap the pattern.
func (l *Lookup) ListNames(ctx context.Context, pattern string) ([]string, error) {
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

// FindStream returns the stream that has the subject, or route.ErrNoStream.
func (l *Lookup) FindStream(ctx context.Context, subject string) (*route.Stream, error) {
	for _, known := range l.streams {
		if known.stream.Has(subject) {
			return known.stream, known.err
		}
	}
	switch names, err := l.ListNames(ctx, subject); {
	case err != nil:
		return nil, err
	case len(names) == 0:
		return nil, route.ErrNoStream
	default:
		return l.ReadStream(ctx, names[0]) // the streams of an account can't overlap
	}
}

// ReadStream returns a stream's settings. Those of a stream that the account doesn't have are empty: it may be another account's.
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
	c := info.Config
	found := &route.Stream{Name: s.Name, Subjects: c.Subjects, NoAck: c.NoAck, AllowsTTL: c.AllowMsgTTL, MaxMsgSize: int(c.MaxMsgSize),
		NeedsInterest: c.Retention == jetstream.InterestPolicy}
	if t := c.SubjectTransform; t != nil {
		found.Transform = route.Transform{Source: t.Source, Destination: t.Destination}
	}
	switch {
	case errors.Is(err, jetstream.ErrStreamNotFound):
		return found, nil
	case err != nil, !found.NeedsInterest:
		return found, err
	}
	found.Filters, err = s.ListFilters(ctx)
	return found, err
}

// ListFilters returns the filters of all consumers whose servers are running.
func (s *Stream) ListFilters(ctx context.Context) (filters []string, err error) {
	consumers, _, err := s.listConsumers(ctx)
	for _, consumer := range consumers {
		if !consumer.Missing {
			filters = append(filters, consumer.filters()...)
		}
	}
	return filters, err
}
