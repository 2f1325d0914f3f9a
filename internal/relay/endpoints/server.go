package endpoints

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
)

// Server has the version and the settings of Postgres that a relay depends on.
type Server struct {
	Version  int    // server_version_num: 150018 is 15.18
	Name     string // server_version, for people
	WALLevel string // wal_level
	Recovery bool   // it is a standby
}

// oldestPostgres is the oldest major version that the relay works with.
const oldestPostgres = 15

// ReadServer asks Postgres for its version and settings.
func ReadServer(ctx context.Context, sql *pgx.Conn) (s Server, err error) {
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
	return &fault.Error{What: errclass.ErrRecovery.Error(), Cause: errclass.ErrRecovery,
		Remedy: "a relay reads from the primary (several hosts? add target_session_attrs=primary to OUTBOX_POSTGRES_URL)"}
}

// CheckWALLevel refuses a server whose WAL can't be decoded.
func (s Server) CheckWALLevel() error {
	if postgres.HasLogicalDecoding(s.Version, s.WALLevel) {
		return nil
	}
	const sql = "ALTER SYSTEM SET wal_level = 'logical'"
	return &fault.Error{What: fmt.Sprintf("wal_level is %q: the relay needs logical decoding", s.WALLevel),
		Remedy: "as a superuser, " + sql + ", then restart Postgres", SQL: sql, Cause: errclass.ErrWALLevel}
}

// ReportReadOnly warns if the relay's sessions override default_transaction_read_only.
func ReportReadOnly(ctx context.Context, conn *pgx.Conn, r telemetry.Reporter) error {
	readOnly, err := postgres.IsReadOnlyByDefault(ctx, conn)
	if postgres.IsDenied(err) { // the survey reports that this isn't checked
		return nil
	}
	if readOnly {
		r.Board.Raise(problem.ReadOnly, "")
	} else if err == nil {
		r.Board.ClearOthers(problem.ReadOnly)
	}
	return fault.Wrap(err, "read default_transaction_read_only")
}

// ReportStandbyNames reads synchronous_standby_names, and shows in log and metrics whether it matches the relay.
func ReportStandbyNames(ctx context.Context, conn *pgx.Conn, r telemetry.Reporter) (postgres.StandbyNames, error) {
	names, err := postgres.ReadStandbyNames(ctx, conn)
	if err != nil {
		return "", err
	}
	matches := names.MatchesRelay()
	r.Metrics.StandbyMatch.Set(telemetry.Indicator(matches))
	if matches {
		r.Board.Raise(problem.StandbyNames, "", "standby_names", string(names))
	} else {
		r.Board.Clear(problem.StandbyNames, "")
	}
	return names, nil
}
