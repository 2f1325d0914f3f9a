package pgserver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/postgres"
)

// DropDatabase drops a database with its replication slots, whoever still uses them. It shuts
// the database to new sessions first, so that no relay that connects again can take a slot
// back.
func (c *Cluster) DropDatabase(ctx context.Context, name string) error {
	conn, err := pgx.Connect(ctx, c.URL("postgres"))
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	if _, err := conn.Exec(ctx, "ALTER DATABASE "+postgres.Quote(name)+" ALLOW_CONNECTIONS false"); err != nil {
		return err
	}
	err = wait.Until(ctx, 10*time.Millisecond, func() (free bool, err error) {
		err = conn.QueryRow(ctx, `SELECT count(pg_terminate_backend(active_pid)) = 0 FROM pg_replication_slots
			WHERE database = $1 AND active_pid IS NOT NULL`, name).Scan(&free)
		return free, err
	})
	_, dropErr := conn.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = $1", name)
	if err := errors.Join(err, dropErr); err != nil {
		return fmt.Errorf("its replication slots: %w", err)
	}
	_, err = conn.Exec(ctx, "DROP DATABASE "+postgres.Quote(name)+" WITH (FORCE)")
	return err
}
