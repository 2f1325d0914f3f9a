package dsn

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/postgres"
)

const readOnly = "default_transaction_read_only"

// AddSettings adds a command's settings to a configuration from Parse.
//
// With target_session_attrs, the session becomes read-only only after the server was chosen. Otherwise none would match read-write.
func AddSettings(config *pgx.ConnConfig, settings map[string]string) {
	for name, value := range settings {
		if name == readOnly && config.ValidateConnect != nil {
			setAfterConnect(config, name, value)
		} else {
			config.RuntimeParams[name] = value
		}
	}
}

// setAfterConnect leaves a pooler's session as it is, since others would inherit the setting.
func setAfterConnect(config *pgx.ConnConfig, name, value string) {
	prepare := config.AfterConnect
	config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if err := prepare(ctx, conn); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, max(config.ConnectTimeout, postgres.ConnectTimeout))
		defer cancel()
		err := postgres.Set(ctx, conn, map[string]string{name: value})
		if errors.Is(err, postgres.ErrSharedSession) {
			return nil
		}
		return err
	}
}
