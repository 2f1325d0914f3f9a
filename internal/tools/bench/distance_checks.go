package main

// Checks that the servers at a distance are set up as the report says.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tools/bench/measure"
)

// roundTrips has the median time of a ping through each proxy, in milliseconds.
type roundTrips struct{ postgres, nats float64 }

// checkServers connects with the publisher's URLs, checks both servers, and measures their distance.
func (p distantPublisher) checkServers(ctx context.Context) (trips roundTrips, err error) {
	if trips.postgres, err = p.checkPostgres(ctx); err != nil {
		return trips, fmt.Errorf("check Postgres: %w", err)
	}
	if trips.nats, err = p.checkNATS(ctx); err != nil {
		return trips, fmt.Errorf("check NATS: %w", err)
	}
	return trips, nil
}

func (p distantPublisher) checkPostgres(ctx context.Context) (roundTrip float64, err error) {
	conn, err := pgx.Connect(ctx, p.postgresURL)
	if err != nil {
		return 0, err
	}
	defer func() { _ = conn.Close(ctx) }()
	isDurable, err := postgres.Value[bool](ctx, conn, `select current_setting('fsync') = 'on' and current_setting('synchronous_commit') = 'on'`)
	if err != nil {
		return 0, err
	}
	if !isDurable {
		return 0, errors.New("fsync or synchronous_commit is off")
	}
	return p.measureRoundTrip(func() error { return conn.Ping(ctx) })
}

func (p distantPublisher) checkNATS(ctx context.Context) (roundTrip float64, err error) {
	events, err := p.broker.js.Stream(ctx, stream)
	if err != nil {
		return 0, err
	}
	nc, err := p.broker.dial(p.natsURL)
	if err != nil {
		return 0, err
	}
	defer nc.Close()
	switch replicas := 1 + len(events.CachedInfo().Cluster.Replicas); {
	case replicas != distantReplicas:
		return 0, fmt.Errorf("the stream is on %d servers, not %d", replicas, distantReplicas)
	case !nc.TLSRequired():
		return 0, errors.New("the server accepts clients without TLS")
	case len(nc.DiscoveredServers()) > 0:
		return 0, fmt.Errorf("the cluster advertises addresses that bypass the proxy: %v", nc.DiscoveredServers())
	}
	return p.measureRoundTrip(nc.Flush)
}

// checkSessionsUseTLS checks the Postgres sessions of a running publisher. No writer may be connected.
func (p distantPublisher) checkSessionsUseTLS(ctx context.Context) error {
	backends, err := p.backends(ctx)
	if err != nil {
		return err
	}
	useTLS, err := postgres.Value[bool](ctx, p.db.SQL, `select bool_and(ssl) is true from pg_stat_ssl where pid = any ($1)`, backends)
	if err == nil && !useTLS {
		return errors.New("a session of the publisher doesn't use TLS")
	}
	return err
}

// measureRoundTrip returns the median time of a ping, in milliseconds.
func (p distantPublisher) measureRoundTrip(ping func() error) (float64, error) {
	times := make([]time.Duration, 51)
	for i := range times {
		began := time.Now()
		if err := ping(); err != nil {
			return 0, err
		}
		times[i] = time.Since(began)
	}
	slices.Sort(times)
	if times[0] < p.roundTrip {
		return 0, fmt.Errorf("a ping took only %s", times[0])
	}
	return measure.Quantile(times, 0.5), nil
}
