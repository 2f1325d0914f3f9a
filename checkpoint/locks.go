package checkpoint

import (
	"context"
	"fmt"

	"outbox-relay/internal/postgres"
)

// AwaitWritable waits, without a timeout, until no lock prevents writes to the checkpoints table. Then it does the same for the
// first outbox table. The connection must be outside a transaction, so that it holds no lock while it waits and can't cause a
// deadlock.
func (s *Store) AwaitWritable(ctx context.Context) error {
	for _, table := range []string{s.table.Kept(postgres.CheckpointsTable), s.table.String()} {
		// Preparing a DELETE waits for the lock on the table, but locks none of its partitions or indexes. Unlike LOCK TABLE,
		// it needs no privilege.
		err := s.conn.PgConn().Exec(ctx, `set local lock_timeout = 0;
			prepare outbox_relay_awaits_lock as delete from `+table+` where false; deallocate outbox_relay_awaits_lock`).Close()
		if err != nil {
			return fmt.Errorf("wait for a lock on %s: %w", table, err)
		}
	}
	return nil
}
