package facts

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/replication"
)

// Postgres describes the connection, and the server at its end.
type Postgres struct {
	Config   *pgx.ConnConfig
	Server   endpoints.Server
	Database string
	Encoding string
}

// Defaults are the settings with which the application's sessions begin.
type Defaults struct {
	IsReadOnly bool
	// Zone is the time zone. It is empty on a borrowed connection, which has set its own.
	Zone string
}

func (r *reader) addServerFacts() {
	s := r.set
	s.Postgres = fromPostgres(r, r.readPostgres)
	s.Link = fromPostgres(r, outbox.ReadLink)
	s.Room = fromPostgres(r, outbox.ReadRoom)
	s.StandbyNames = fromPostgres(r, func(ctx context.Context, conn *pgx.Conn) (postgres.StandbyNames, error) {
		return postgres.ReadStandbyNames(ctx, conn)
	})
	s.System = fromPostgres(r, func(ctx context.Context, _ *pgx.Conn) (replication.System, error) {
		return s.Examination.Replication(ctx)
	})
}

func (r *reader) readPostgres(ctx context.Context, conn *pgx.Conn) (Postgres, error) {
	server, err := r.set.Examination.Server(ctx)
	if err != nil {
		return Postgres{}, err
	}
	database, err := postgres.Value[string](ctx, conn, `select pg_catalog.current_database()`) // the URL may not name it
	return Postgres{Config: conn.Config(), Server: server, Database: database, Encoding: conn.PgConn().ParameterStatus("server_encoding")}, err
}

func readDefaults(ctx context.Context, conn *pgx.Conn) (Defaults, error) {
	isReadOnly, err := postgres.IsReadOnlyByDefault(ctx, conn)
	return Defaults{IsReadOnly: isReadOnly}, err
}

// connectAndReadDefaults needs a second connection, since the read-only one has overridden both settings.
func connectAndReadDefaults(ctx context.Context, readOnly *pgx.Conn) (Defaults, error) {
	config := readOnly.Config()
	delete(config.RuntimeParams, "default_transaction_read_only")
	delete(config.RuntimeParams, "TimeZone")
	config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		return postgres.PrepareSession(ctx, conn, config.RuntimeParams)
	}
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return Defaults{}, fmt.Errorf("no second connection to Postgres: %w", err)
	}
	defer func() { _ = conn.Close(ctx) }()
	defaults, err := readDefaults(ctx, conn)
	if err == nil {
		defaults.Zone, err = inspect.ReadDatabaseZone(ctx, conn)
	}
	return defaults, err
}
