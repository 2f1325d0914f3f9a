package outbox

import (
	"context"
	"fmt"

	"outbox-relay/internal/postgres"

	"github.com/jackc/pgx/v5"
)

// RetryAll sets all rows that the relay has parked back to pending, asks the relay to publish them, and
// returns how many they are.
func (t Table) RetryAll(ctx context.Context, conn *pgx.Conn) (retried int64, err error) {
	for _, m := range t.All() {
		n, err := m.retryParked(ctx, conn)
		retried += n
		if err != nil {
			return retried, fmt.Errorf("retry all parked rows of %s: %w", m, err)
		}
	}
	return retried, nil
}

// retryParked is RetryAll for one table.
func (t Table) retryParked(ctx context.Context, conn *pgx.Conn) (int64, error) {
	if !t.Columns.AsIs {
		return postgres.Value[int64](ctx, conn, `select `+t.own(t.ownName("outbox_retry_all"))+`()`)
	}
	m := t.Mapping()
	ids, err := postgres.Value[[]string](ctx, conn, `select array(select f.id from `+m.WithFailures()+` order by `+m.Rank()+`, `+m.Key()+`)`)
	if err != nil {
		return 0, err
	}
	n, err := t.retryRows(ctx, conn, ids)
	return int64(n), err
}
