package facts

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/sink"
)

// Stream has the settings of one of our streams.
type Stream struct {
	Name        string
	Description sink.Description
	// Err says why there is no description, such as sink.ErrNoStream.
	Err error
}

// Usage says how much one of our streams holds, and whether it has room.
type Usage struct {
	Name  string
	Usage sink.Usage
	Err   error
}

// natsTimeout is how long NATS may take to accept a connection or to describe a stream, so that a wrong address is reported soon.
const natsTimeout = 5 * time.Second

func (r *reader) addNATSFacts() {
	s := r.set
	r.client = Once(func(ctx context.Context) (*sink.Client, error) { return askBriefly(ctx, s.Examination.NATS) })
	s.NATS = fromNATS(r, func(_ context.Context, client *sink.Client) (sink.Server, error) { return client.Server(), nil })
	s.Account = fromNATS(r, func(ctx context.Context, client *sink.Client) (jetstream.AccountInfo, error) {
		return client.Account(ctx)
	})
	s.Routes = Once(r.findRoutes)
	s.Streams = fromNATS(r, r.describeStreams)
	s.Usages = fromNATS(r, r.readUsages)
	s.States = fromNATS(r, r.readStates)
	s.Consumers = fromNATS(r, r.readConsumers)
}

// askNATS needs no time limit, since each request has its own.
func (r *reader) askNATS(ctx context.Context, do func(context.Context, *sink.Client) error) error {
	client, err := r.client(ctx)
	if err != nil {
		return err
	}
	return do(ctx, client)
}

func fromNATS[T any](r *reader, read func(context.Context, *sink.Client) (T, error)) Fact[T] {
	return Once(func(ctx context.Context) (value T, _ error) {
		client, err := r.client(ctx)
		if err != nil {
			return value, err
		}
		return read(ctx, client)
	})
}

func askBriefly[T any](ctx context.Context, ask func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, natsTimeout)
	defer cancel()
	value, err := ask(ctx)
	if errors.Is(err, context.DeadlineExceeded) && fault.Of(err).Remedy == "" {
		err = &fault.Error{What: fmt.Sprintf("NATS does not answer within %s", natsTimeout),
			Remedy: "check that it is running and that OUTBOX_NATS_URL is right", Cause: err}
	}
	return value, err
}

// configureStream returns the settings with which one of our streams is compared. With any, there are none.
func (r *reader) configureStream(ctx context.Context, name string) (sink.StreamConfig, error) {
	if r.set.Settings.UsesAnyStream() {
		return sink.StreamConfig{Name: name}, nil
	}
	return r.set.Owner(ctx)
}

func (r *reader) describeStreams(ctx context.Context, client *sink.Client) (streams []Stream, _ error) {
	routes, err := r.set.Routes(ctx)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Concat(routes.Names, routes.Expected) {
		config, err := r.configureStream(ctx, name)
		if err != nil {
			return nil, err
		}
		description, err := askBriefly(ctx, func(ctx context.Context) (sink.Description, error) {
			// Describe would wait for its timeout if the request is denied.
			if err := client.TryInfo(ctx, name); errors.As(err, new(*sink.DeniedError)) {
				return sink.Description{}, err
			}
			return client.Describe(ctx, config)
		})
		streams = append(streams, Stream{Name: name, Description: description, Err: err})
	}
	return streams, nil
}

func (r *reader) readUsages(ctx context.Context, client *sink.Client) (usages []Usage, _ error) {
	streams, err := r.set.Streams(ctx)
	if err != nil {
		return nil, err
	}
	for _, stream := range streams {
		config, err := r.configureStream(ctx, stream.Name)
		if err != nil {
			return nil, err
		}
		usage := Usage{Name: stream.Name, Err: stream.Err}
		if stream.Err == nil {
			usage.Usage, usage.Err = askBriefly(ctx, func(ctx context.Context) (sink.Usage, error) { return client.Usage(ctx, config) })
		}
		usages = append(usages, usage)
	}
	return usages, nil
}

func (r *reader) readStates(ctx context.Context, client *sink.Client) (states []jetstream.StreamInfo, _ error) {
	streams, err := r.set.Streams(ctx)
	for _, stream := range streams {
		if stream.Err != nil {
			continue
		}
		info, err := askBriefly(ctx, client.View().Named(stream.Name).Info)
		if err != nil {
			return nil, err
		}
		states = append(states, info)
	}
	return states, err
}
