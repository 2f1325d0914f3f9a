package relay

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgversion"
)

// Server is what a relay has to know about the Postgres server.
type Server struct {
	Version  int    // server_version_num: 150018 is 15.18
	Name     string // server_version, for people
	WALLevel string // wal_level
	Recovery bool   // it is a standby
}

// errRecovery says that the server is a standby. It passes: the standby may be about to be promoted, or the
// next connection leads to the primary.
var errRecovery = errors.New("the server is in recovery")

// errWALLevel says that wal_level doesn't allow logical decoding.
var errWALLevel = errors.New("wal_level is not logical")

// oldestPostgres is the oldest major version that the relay works with.
const oldestPostgres = 15

// readServer asks Postgres for its version and settings.
func readServer(ctx context.Context, sql *pgx.Conn) (s Server, err error) {
	err = sql.QueryRow(ctx, `select current_setting('server_version_num')::int, current_setting('server_version'),
		current_setting('wal_level'), pg_catalog.pg_is_in_recovery()`).Scan(&s.Version, &s.Name, &s.WALLevel, &s.Recovery)
	if err != nil {
		return s, fmt.Errorf("ask Postgres for its version: %w", err)
	}
	return s, nil
}

// CheckVersion refuses a server that is too old.
func (s Server) CheckVersion() error {
	if s.Version >= oldestPostgres*10000 {
		return nil
	}
	return &fault.Error{What: fmt.Sprintf("the server is Postgres %d", s.Version/10000),
		Remedy: fmt.Sprintf("the relay needs %d or newer", oldestPostgres)}
}

// CheckRecovery refuses a standby.
func (s Server) CheckRecovery() error {
	if !s.Recovery {
		return nil
	}
	return &fault.Error{What: errRecovery.Error(), Cause: errRecovery,
		Remedy: "a relay reads from the primary (several hosts? add target_session_attrs=read-write to OUTBOX_POSTGRES_URL)"}
}

// CheckWALLevel refuses a server whose WAL can't be decoded.
func (s Server) CheckWALLevel() error {
	if pgversion.Decodes(s.Version, s.WALLevel) {
		return nil
	}
	const sql = "ALTER SYSTEM SET wal_level = 'logical'"
	return &fault.Error{What: fmt.Sprintf("wal_level is %q: the relay needs logical decoding", s.WALLevel),
		Remedy: sql + ", then restart Postgres", SQL: sql, Cause: errWALLevel}
}

// reportReadOnly warns if the relay's sessions override default_transaction_read_only.
func (r reports) reportReadOnly(ctx context.Context, conn *pgx.Conn) error {
	readOnly, err := postgres.IsReadOnlyByDefault(ctx, conn)
	if readOnly {
		r.log.Warn("default_transaction_read_only is on: the relay overrides it, so that the slot frees WAL")
	}
	return fault.Wrap(err, "read default_transaction_read_only")
}
