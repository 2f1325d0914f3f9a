package ops

import (
	"context"
	"maps"
	"slices"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

// pendingRows are rows of one table that wait for an outcome. They show what the checkpoint can't: the relay confirms
// WAL while a table that it can't use yet stays behind.
type pendingRows struct {
	table outbox.Table
	ids   [][]byte // in the database's encoding, which may not convert
}

// listPending notes the pending ones of each table's newest rows, if all such rows get an outcome.
func (w *waiter) listPending(ctx context.Context) error {
	if w.admin.Table.Mode == outbox.Keep || w.admin.leavesRowsOut() {
		return nil
	}
	f := w.admin.newFacts(w.conn)
	defer f.Close()
	record, err := f.Record(ctx)
	if err != nil {
		return err
	}
	listed, err := postgres.ReadEach(ctx, w.conn, w.admin.Table.All(), func(ctx context.Context, conn postgres.Queryer, table outbox.Table) (pendingRows, error) {
		if known := record.Find(table); known != nil && (known.Keeps || known.LeftOut && !known.Backfills) { // the command may lack these variables
			return pendingRows{}, nil
		}
		ids, err := postgres.Value[[][]byte](ctx, conn, `select array(select convert_to(`+table.ID("e")+`, getdatabaseencoding())
			from `+skipped.NewestRows(table)+` where `+isAwaited(table)+`)`)
		return pendingRows{table, ids}, fault.Wrap(err, "list the pending rows of %s", table)
	})
	w.addPending(listed)
	return err
}

// addPending notes rows to wait for, in parts that one query can check.
func (w *waiter) addPending(listed []pendingRows) {
	for _, rows := range listed {
		for some := range slices.Chunk(rows.ids, outbox.CensusNewest) {
			w.pending = append(w.pending, pendingRows{rows.table, some})
		}
	}
}

// isAwaited returns the condition that the row e is pending and due.
func isAwaited(table outbox.Table) string {
	return table.Mapping().State() + ` = 'pending' and ` + table.Mapping().IsDue()
}

// listUnswept notes the rows of any age that a sweep has yet to publish. The relay has passed the mark, so the rows of
// earlier inserts are no longer among them.
func (w *waiter) listUnswept(ctx context.Context) error {
	if !w.admin.Table.Columns.FollowsRows {
		return nil
	}
	queries, err := sweep.InspectAll(ctx, w.conn, w.admin.Table.All())
	if err != nil {
		return err
	}
	listed, err := postgres.ReadEach(ctx, w.conn, queries, func(ctx context.Context, conn postgres.Queryer, q sweep.Query) (pendingRows, error) {
		ids, err := q.ListAll(ctx, conn)
		return pendingRows{q.Table, ids}, err
	})
	w.addPending(listed)
	return err
}

// awaitPending waits until it has seen each of these rows not pending, or a problem shows that waiting doesn't help.
func (w *waiter) awaitPending(ctx context.Context) error {
	return w.poll(ctx, true, func() (bool, error) {
		for ; len(w.pending) > 0; w.pending = w.pending[1:] {
			table := w.pending[0].table
			left, err := postgres.Value[[][]byte](ctx, w.conn, `select array(select convert_to(`+table.ID("e")+`, getdatabaseencoding()) from `+table.String()+` e
				where `+isAwaited(table)+` and `+table.Mapping().IsAmong(`array(select convert_from(unnest($1::bytea[]), getdatabaseencoding()))`)+`)`, w.pending[0].ids)
			if err != nil {
				return false, fault.Wrap(err, "count the pending rows of %s", table)
			}
			w.pending[0].ids = left
			if len(left) > 0 {
				f := w.admin.newFacts(w.conn)
				found, err := w.findFailures(ctx, f)
				f.Close()
				if slices.ContainsFunc(found, func(p problem.Problem) bool { return p.Kind.EndsWait }) {
					return true, w.fail(found)
				}
				return false, err
			}
		}
		return true, nil
	})
}

// awaitFollowers waits while the relay publishes followers, as it does after a retry. It gives up once they stand still, since
// they are parked, and the verdict says so.
func (w *waiter) awaitFollowers(ctx context.Context) error {
	store := checkpoint.NewStore(w.conn, w.admin.Table)
	aggregates, err := store.ListHeldAggregates(ctx)
	if err != nil || len(aggregates) == 0 {
		return err
	}
	var before map[event.Aggregate]string
	var moved time.Time
	return w.poll(ctx, true, func() (bool, error) {
		unblocked, err := store.FindUnblocked(ctx, aggregates)
		maps.DeleteFunc(unblocked, func(_ event.Aggregate, first string) bool { return first == "" })
		if !maps.Equal(unblocked, before) {
			moved = time.Now()
		}
		before = unblocked
		aggregates = slices.Collect(maps.Keys(unblocked))
		return len(unblocked) == 0 || time.Since(moved) > stallTime, err
	})
}
