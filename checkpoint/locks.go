package checkpoint

import (
	"context"

	"outbox-relay/internal/mapping"
	"outbox-relay/internal/postgres"
)

// AwaitWritable waits, without a timeout, until no lock prevents writes to the checkpoints table. Then it does the same for the
// first outbox table. The connection must be outside a transaction, so that it holds no lock while it waits and can't cause a
// deadlock.
func (s *Store) AwaitWritable(ctx context.Context) error {
	for {
		isLocked, err := mapping.AwaitWritable(ctx, s.conn, s.table.Kept(postgres.CheckpointsTable), s.table.String())
		if !isLocked {
			return err
		}
	}
}
