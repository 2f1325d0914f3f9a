package ops

import (
	"context"
	"fmt"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/skipped"
	"outbox-relay/outbox"
)

// pendingRows are rows of one table that wait for an outcome. They show what the checkpoint can't: the relay confirms
// WAL while a table that it can't use yet stays behind.
type pendingRows struct {
	table outbox.Table
	ids   [][]byte // in the database's encoding, which may not convert
}

// listPending notes the pending ones of each table's newest rows, if all such rows get an outcome.
func (w *waiter) listPending(ctx context.Context) error {
	if w.admin.Table.Mode == outbox.Keep || w.admin.NoBackfill {
		return nil
	}
	for _, table := range w.admin.Table.All() {
		ids, err := postgres.Value[[][]byte](ctx, w.conn, `select array(select convert_to(`+table.ID("e")+`, getdatabaseencoding())
			from `+skipped.NewestRows(table)+` where `+table.Mapping().State()+` = 'pending')`)
		if err != nil {
			return fmt.Errorf("list the pending rows of %s: %w", table, err)
		}
		if len(ids) > 0 {
			w.pending = append(w.pending, pendingRows{table, ids})
		}
	}
	return nil
}

// awaitPending waits until none of these rows is pending.
func (w *waiter) awaitPending(ctx context.Context) error {
	return w.poll(ctx, tablesPause, func() (bool, string, error) {
		for ; len(w.pending) > 0; w.pending = w.pending[1:] {
			table := w.pending[0].table
			n, err := postgres.Value[int64](ctx, w.conn, `select count(*) from `+table.String()+` e where `+table.Mapping().State()+` = 'pending'
				and `+table.Mapping().IsAmong(`array(select convert_from(unnest($1::bytea[]), getdatabaseencoding()))`), w.pending[0].ids)
			if err != nil || n > 0 {
				return false, fmt.Sprintf("waiting: in table %s, %s pending although the relay has passed them: see its log and `outbox-relay doctor`; a row that was set to pending by hand needs `outbox-relay park` and `retry`", table, rowsAre(n)),
					fault.Wrap(err, "count the pending rows of %s", table)
			}
		}
		return true, "", nil
	})
}
