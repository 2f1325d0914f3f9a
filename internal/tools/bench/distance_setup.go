package main

// A publisher whose servers are at a distance and set up as in production. The writers and the consumer stay next to the servers.

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"
)

const distantReplicas = 3

// distantPublisher reaches each server with TLS through a delayProxy.
type distantPublisher struct {
	publisher
	postgresURL, natsURL string // of the proxies
	proxyPids            []int
	// roundTrip is the time that the proxies add.
	roundTrip time.Duration
}

// withDistantPublisher is withBacklogMode at a distance. Each table has bigint ids and a partial index of its pending rows, so the marks are the same work.
func (s *servers) withDistantPublisher(ctx context.Context, mode string, sizes plan, use func(distantPublisher) error) error {
	return s.withTLSAndFsync(ctx, func() error {
		return s.withBacklogMode(ctx, mode, sizes.backlog, distantReplicas, func(near publisher) error {
			return near.withProxies(ctx, sizes.roundTrip, func(p distantPublisher) error {
				isPending := `status = 'pending'`
				if mode == pollerMode {
					isPending = `processed_at is null`
				}
				p.recorded = allMarkedSQL(p.recorded, isPending)
				p.start = func() (*relay, error) { return s.startThroughProxies(p, mode, sizes.backlog) }
				return use(p)
			})
		})
	})
}

func (s *servers) startThroughProxies(p distantPublisher, mode string, backlog int) (*relay, error) {
	switch mode {
	case pollerMode:
		return startPoller(p.postgresURL, p.natsURL, p.broker.certificate)
	case rowFloorMode:
		f := newRowFloor(backlog)
		f.PostgresURL = p.postgresURL
		f.Slot = p.db.Slot("floor")
		f.NATSURL = p.natsURL
		f.Certificate = p.broker.certificate
		return f.start()
	}
	settings := follower{follow: mode, replicas: distantReplicas}.settings()
	return s.startRelay(p.db, p.broker, append(settings, "OUTBOX_POSTGRES_URL="+p.postgresURL, "OUTBOX_NATS_URL="+p.natsURL)...)
}

// allMarkedSQL extends the query publisher.recorded: once that is true, it also checks that no row is pending.
func allMarkedSQL(recorded, isPending string) string {
	return fmt.Sprintf(`select case when (%s) then not exists (select from events where %s) else false end`, recorded, isPending)
}

// withTLSAndFsync calls use while Postgres syncs its commits and offers TLS. Brokers that start meanwhile require TLS.
func (s *servers) withTLSAndFsync(ctx context.Context, use func() error) error {
	certificate, err := writeCertificate(s.outboxes.Postgres.Dir())
	if err != nil {
		return err
	}
	s.certificate = certificate
	defer func() { s.certificate = "" }()
	err = s.outboxes.Admin(ctx, `alter system set ssl_cert_file = '`+certificate+`'`, `alter system set ssl_key_file = '`+certificate+`'`,
		`alter system set ssl = on`, `alter system set fsync = on`, `select pg_reload_conf()`)
	if err == nil {
		err = use()
	}
	return errors.Join(err, s.outboxes.Admin(ctx, `alter system reset ssl`, `alter system reset fsync`, `select pg_reload_conf()`))
}

// withProxies calls use with proxies to Postgres and to the stream's leader. With a random server of the cluster, only some
// runs would pay for an additional hop.
func (p publisher) withProxies(ctx context.Context, roundTrip time.Duration, use func(distantPublisher) error) (err error) {
	postgresURL, err := url.Parse(p.db.URL)
	if err != nil {
		return err
	}
	leader, err := p.broker.findLeaderURL(ctx)
	if err != nil {
		return err
	}
	toPostgres, err := startDelayProxy(postgresURL.Host, roundTrip)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, toPostgres.process.stop()) }()
	toNATS, err := startDelayProxy(strings.TrimPrefix(leader, "nats://"), roundTrip)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, toNATS.process.stop()) }()
	postgresURL.Host = toPostgres.address
	postgresURL.RawQuery = url.Values{"sslmode": {"verify-full"}, "sslrootcert": {p.broker.certificate}}.Encode()
	return use(distantPublisher{p, postgresURL.String(), "tls://" + toNATS.address, []int{toPostgres.process.Pid(), toNATS.process.Pid()}, roundTrip})
}

// findLeaderURL returns the URL of the server that leads the stream.
func (b *broker) findLeaderURL(ctx context.Context) (string, error) {
	if len(b.urls) == 1 {
		return b.urls[0], nil
	}
	events, err := b.js.Stream(ctx, stream)
	if err != nil {
		return "", err
	}
	leader := events.CachedInfo().Cluster.Leader
	for _, address := range b.urls {
		nc, err := b.dial(address)
		if err != nil {
			return "", err
		}
		name := nc.ConnectedServerName()
		nc.Close()
		if name == leader {
			return address, nil
		}
	}
	return "", fmt.Errorf("no server has the name of the stream's leader, %q", leader)
}
