package relay

// A proxy can lose its connection to Postgres, and keep ours open. TCP keepalives then succeed, and no answer ever comes.
// Silence alone doesn't show that, since a lock or a large transaction is silent, too. So the relay asks Postgres whether the
// processes behind its connections still exist.

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/relay/endpoints"
)

const (
	// probeEvery is the pause between two probes.
	probeEvery = 10 * time.Second
	// answerLimit is how long the session's own connection may take before the probe opens a new one.
	answerLimit = 5 * time.Second
	// newProbeLimit bounds a probe on a new connection.
	newProbeLimit = 25 * time.Second
)

// closeLostConnections closes the connections whose backends are gone, until ctx ends. Their owners then connect again, or end
// the session. A probe that fails shows nothing.
func (r *Relay) closeLostConnections(ctx context.Context, config endpoints.Config) {
	for wait.For(ctx, probeEvery) == nil {
		lost := r.findLostBackends(ctx, config)
		for _, backend := range endpoints.ExcludeClosing(ctx, lost) {
			r.report.Log.Warn("Postgres no longer has one of the relay's connections: connecting again",
				"application", backend.Application, "pid", backend.Session.PID,
				"remedy", "none needed; if this repeats, check the timeouts of the proxy or load balancer in front of Postgres")
			config.Backends.Disconnect(backend)
		}
	}
}

func (r *Relay) findLostBackends(ctx context.Context, config endpoints.Config) []*endpoints.Backend {
	// A spare has only the connection on which it polls the slot.
	if polled := r.slotPolledAt.Load(); polled != nil && time.Since(*polled) < answerLimit {
		return nil
	}
	if s := r.session.Load(); s != nil {
		asking, cancel := context.WithTimeout(ctx, answerLimit)
		defer cancel()
		var lost []*endpoints.Backend
		err := s.recorder.Probe(asking, func(ctx context.Context, db *endpoints.Database) error {
			lost, _ = config.Backends.FindLost(ctx, db.SQL)
			return nil
		})
		if err == nil {
			return lost
		}
	}
	lost, _ := probeOnNewConnection(ctx, config)
	return lost
}

func probeOnNewConnection(ctx context.Context, config endpoints.Config) ([]*endpoints.Backend, error) {
	ctx, cancel := context.WithTimeout(ctx, newProbeLimit)
	defer cancel()
	sqlConfig, err := config.SQLConfig("outbox-relay probe", nil)
	if err != nil {
		return nil, err
	}
	conn, err := pgx.ConnectConfig(ctx, sqlConfig)
	if err != nil {
		return nil, err
	}
	defer endpoints.CloseSQL(conn)
	return config.Backends.FindLost(ctx, conn)
}
