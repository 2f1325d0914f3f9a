package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/store/skipped"
	"outbox-relay/outbox"
)

// findInEach returns a finder for the faults of a check of each table.
func findInEach(check func(context.Context, *pgx.Conn, outbox.Table) error) tableFinder {
	return func(ctx context.Context, conn *pgx.Conn, t outbox.Table) (found []*fault.Error, _ error) {
		for _, table := range t.All() {
			err := check(ctx, conn, table)
			if f, ok := errors.AsType[*fault.Error](err); ok {
				found = append(found, f)
			} else if err != nil {
				return nil, err
			}
		}
		return found, nil
	}
}

// findOldRows describes the rows for which the next start would stop.
func (e *examination) findOldRows(ctx context.Context, conn *pgx.Conn, t outbox.Table) ([]*fault.Error, error) {
	if !e.Config.Backfill || e.Config.BackfillAll {
		return nil, nil
	}
	if _, err := checkpoint.NewStore(conn, t).Read(ctx); !errors.Is(err, checkpoint.ErrNone) {
		return nil, err
	}
	return findInEach(inspect.CheckOldRows)(ctx, conn, t)
}

// mayStopBeforeFirstSweep reports whether the next start is the first that follows rows, and refuses pending rows that the slot lacks.
func (e *examination) mayStopBeforeFirstSweep(ctx context.Context, t outbox.Table) bool {
	if !t.Columns.FollowsRows || e.Config.PublishPending {
		return false
	}
	isFirst, err := postgres.Value[bool](ctx, e.sql, `select coalesce((select pg_catalog.to_jsonb(c) #> '{follows,rows}' is null
		from `+t.Kept(postgres.CheckpointsTable)+` c where slot = $1), $2)`, t.Slot, !e.Config.Backfill)
	return err == nil && isFirst
}

// findUnsweptRows reports the tables that have pending rows. Only a start can tell which of them the slot delivers.
func findUnsweptRows(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (found []*fault.Error, err error) {
	for _, t := range tables.All() {
		pending, err := postgres.Value[bool](ctx, conn, `select exists (select from `+t.String()+` e where `+t.Mapping().State()+` = 'pending')`)
		if err != nil {
			return nil, fault.Wrap(err, "look for pending rows of %s", t)
		}
		if pending {
			found = append(found, &fault.Error{What: fmt.Sprintf("table %s has pending rows: the first start with OUTBOX_FOLLOW=rows stops unless the slot delivers them", t),
				Remedy: "set OUTBOX_PUBLISH_PENDING=true to publish them; otherwise that start prints a statement that marks or deletes them"})
		}
	}
	return found, nil
}

// checkUniqueIDs looks at the newest rows of an application's table, where no constraint may ensure it.
func checkUniqueIDs(ctx context.Context, conn *pgx.Conn, t outbox.Table) error {
	if t.Columns.Names == nil {
		return nil
	}
	repeats, err := postgres.Value[bool](ctx, conn, `select count(*) > count(distinct e.`+t.Column("id")+`) from `+skipped.NewestRows(t))
	if repeats {
		return &fault.Error{What: fmt.Sprintf("several rows of table %s have the same id, or none", t), Remedy: "set OUTBOX_COLUMN_ID to a column whose values are unique"}
	}
	return fault.Wrap(err, "compare the ids of %s", t)
}

// findOtherPublisher reports that the relay has lately found rows that were already marked.
func findOtherPublisher(ctx context.Context, conn *pgx.Conn, t outbox.Table) ([]*fault.Error, error) {
	if lately, err := checkpoint.NewStore(conn, t).MarkedByOthersLately(ctx); !lately {
		return nil, err
	}
	return []*fault.Error{{What: "somebody else marks rows that the relay publishes: consumers may get these events twice",
		Remedy: "stop the poller that still reads the table; this report ends two minutes later"}}, nil
}
