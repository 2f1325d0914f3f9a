package ops

import (
	"context"

	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
)

// findLocks returns no locks if it fails, since they only explain a wait. It opens its own connection: the command may have none
// yet, or be in a transaction.
func (a Admin) findLocks(ctx context.Context) []inspect.Lock {
	url, err := a.Postgres()
	if err != nil {
		return nil
	}
	conn, err := endpoints.ConnectCommandForRows(ctx, url, map[string]string{"lock_timeout": postgres.ShortLockWait, "jit": "off"})
	if err != nil {
		return nil
	}
	defer hangUp(conn)
	locks, _ := inspect.FindLocks(ctx, conn, a.Table)
	return locks
}

// explainLockConflict names the table, the lock and its holder. It returns any other error unchanged.
func (a Admin) explainLockConflict(ctx context.Context, err error) error {
	if !postgres.IsLockConflict(err) {
		return err
	}
	return inspect.ExplainLockConflict(err, a.findLocks(ctx))
}
