// Package dial connects the commands to Postgres. Only doctor and adopt connect differently: as a relay does.
package dial

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/dsn"
	"outbox-relay/internal/relay"
	"outbox-relay/replication"
)

// Postgres opens a session with these settings. A server that doesn't answer the login, or a host that is lost later,
// causes an error after about ten seconds. A statement has no time limit, so a long migration finishes.
func Postgres(ctx context.Context, url string, settings map[string]string) (*pgx.Conn, error) {
	config, err := dsn.Parse(url)
	if err != nil {
		return nil, fmt.Errorf("OUTBOX_POSTGRES_URL %w", err)
	}
	// The URL may have the application's name. postgres.PrepareSession needs ours to tell a proxy from a pooler.
	config.RuntimeParams["application_name"] = "outbox-relay command"
	dsn.AddSettings(config, settings)
	config.DialFunc = replication.Dial
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return nil, relay.ExplainConnect(err)
	}
	return conn, nil
}

// PostgresForRows is Postgres for a command that reads events. Their values have the same text as in a relay.
func PostgresForRows(ctx context.Context, url string, settings map[string]string) (*pgx.Conn, error) {
	conn, err := Postgres(ctx, url, settings)
	if err != nil {
		return nil, err
	}
	if err := postgres.ApplyOutputSettings(ctx, conn); err != nil {
		_ = conn.Close(ctx)
		return nil, relay.ExplainConnect(err)
	}
	return conn, nil
}
