package endpoints

// This file connects the commands to Postgres. Only doctor and adopt connect differently: as a relay does.

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/dsn"
	"outbox-relay/replication"
)

// ConnectCommand opens a session with these settings. A server that doesn't answer the login, or a host that is lost later,
// causes an error after about ten seconds. A statement has no time limit, so a long migration finishes.
func ConnectCommand(ctx context.Context, url string, settings map[string]string) (*pgx.Conn, error) {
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
		return nil, ExplainConnect(err)
	}
	return conn, nil
}

// ConnectCommandForRows is ConnectCommand for a command that reads events. Their values have the same text as in a relay.
func ConnectCommandForRows(ctx context.Context, url string, settings map[string]string) (*pgx.Conn, error) {
	conn, err := ConnectCommand(ctx, url, settings)
	if err != nil {
		return nil, err
	}
	if err := postgres.ApplyOutputSettings(ctx, conn); err != nil {
		_ = conn.Close(ctx)
		return nil, ExplainConnect(err)
	}
	return conn, nil
}
