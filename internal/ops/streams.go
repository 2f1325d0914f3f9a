package ops

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

const (
	// streamTimeout is how long NATS may take to answer.
	streamTimeout = 5 * time.Second
	// streamsValid is for how long the page and the metrics show the same streams at least.
	streamsValid = 5 * time.Second
	// deniedRoutesPause is the same after a denial, since the NATS server logs each one.
	deniedRoutesPause = time.Minute
)

// routesReading is the result of one search for our streams.
type routesReading struct {
	routes facts.Routes
	err    error
}

func (a Admin) usesAnyStream() bool { return a.Sink.Stream.Name == route.AnyStream }

// readRoutes has connections of its own.
func (a Admin) readRoutes(ctx context.Context) (reading routesReading, validFor time.Duration) {
	began := time.Now()
	reading.err = a.inspect(ctx, outbox.CensusSettings(), func(f *facts.Set) (err error) {
		reading.routes, err = f.Routes(ctx)
		return err
	})
	if errors.Is(reading.err, streamview.ErrDenied) {
		return reading, deniedRoutesPause
	}
	return reading, restAfter(began, streamsValid)
}

// findRoutes asks the servers only with OUTBOX_STREAM_MODE=any.
func (a Admin) findRoutes(ctx context.Context) (facts.Routes, error) {
	var reading routesReading
	switch {
	case !a.usesAnyStream():
		reading.routes = facts.OwnRoutes(a.Sink.Stream)
	case a.streams != nil:
		reading = a.streams.get(ctx)
	default:
		reading, _ = a.readRoutes(ctx)
	}
	return reading.routes, reading.err
}

// useEachStream is useStream for each of our streams. One that fails doesn't hide the others.
func (a Admin) useEachStream(ctx context.Context, do func(*streamview.Stream) error) error {
	routes, err := a.findRoutes(ctx)
	if err != nil {
		return err
	}
	return a.useStream(ctx, func(view *streamview.Stream) (err error) {
		for _, name := range routes.Names {
			err = errors.Join(err, do(view.Named(name).OfOrigin(routes.Origin)))
		}
		return err
	})
}

// useStream lends a reader of the stream to do, on a connection of its own that logs nothing.
func (a Admin) useStream(ctx context.Context, do func(*streamview.Stream) error) error {
	connecting, cancel := context.WithTimeout(ctx, 2*streamTimeout)
	defer cancel()
	client, err := sink.Connect(connecting, a.Sink, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer client.Close()
	return do(client.View())
}
