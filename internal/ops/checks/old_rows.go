package checks

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// This file has the check for pending rows at which the next start would stop. It runs the start's own searches.

const noOldRows = "none stops the next start"

func judgeOldRows(ctx context.Context, f *facts.Set) (Result, error) {
	config := f.Settings.Relay
	earlier, err := facts.AskTables(ctx, f, tableset.ReadEarlier)
	if err != nil {
		return Result{}, err
	}
	switch {
	case config.Table.Columns.FollowsRows && (earlier.HasCheckpoint || !config.Backfill):
		return judgeRowsOfSweep(ctx, f, earlier)
	case earlier.HasCheckpoint:
		return judgeRowsOfBackfill(ctx, f, earlier.Formers)
	case !config.Backfill || config.BackfillAll:
		return pass(noOldRows), nil
	}
	return searchTables(findInEach(inspect.CheckOldRows), noOldRows)(ctx, f)
}

// judgeRowsOfSweep is for OUTBOX_FOLLOW=rows.
func judgeRowsOfSweep(ctx context.Context, f *facts.Set, earlier tableset.Earlier) (Result, error) {
	config := f.Settings.Relay
	isFirstSweep := !earlier.FollowedRows && !config.PublishPending
	isRunning := f.HasRunningRelay(ctx)
	_, err := facts.AskTables(ctx, f, func(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (struct{}, error) {
		// Kept rows stop a first sweep in any case. Next to a running relay, they are among the rows that stay.
		err := inspect.CheckSweep(ctx, conn, tables, earlier, config.PublishPending || !isRunning)
		if err == nil && isFirstSweep && isRunning {
			err = inspect.CheckStayingRows(ctx, conn, tables)
		}
		return struct{}{}, err
	})
	if err == nil && isFirstSweep && !isRunning {
		return searchForAdvice(findInEach(checkUnsweptRows), noOldRows)(ctx, f)
	}
	return sortError(err, noOldRows)
}

// judgeRowsOfBackfill is for OUTBOX_FOLLOW=inserts, where rows of former settings stop only a start that must backfill.
func judgeRowsOfBackfill(ctx context.Context, f *facts.Set, formers []tableset.Former) (Result, error) {
	if len(formers) == 0 || !f.Settings.Relay.Backfill {
		return pass(noOldRows), nil
	}
	start, _ := f.StartWithPublication(ctx) // other checks report why it can't be read
	plan, _ := decideInPostgres(start)
	backfillsAll := plan.Missed != "" || plan.Checkpoint.Phase == record.Creating
	found, err := facts.AskTables(ctx, f, func(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (*fault.Error, error) {
		roster, err := tableset.ReadRoster(ctx, conn, tables)
		if err != nil {
			return nil, err
		}
		backfilled := tables.All()
		if !backfillsAll {
			backfilled = slices.DeleteFunc(backfilled[1:], func(t outbox.Table) bool {
				entry, isKnown := roster[t.Layout.OID]
				return isKnown && !entry.BacklogDue
			})
		}
		if err := inspect.CheckFormerRows(ctx, conn, backfilled, formers); err != nil || backfillsAll {
			return nil, err
		}
		return inspect.FindFormerRows(ctx, conn, tables.All(), formers)
	})
	if found == nil {
		return sortError(err, noOldRows)
	}
	return advise(&fault.Error{What: "a backfill after a lost slot would stop: " + found.What, Remedy: found.Remedy}), nil
}

// checkUnsweptRows reports a table that has pending rows. Only a start can tell which of them the slot delivers.
func checkUnsweptRows(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	pending, err := postgres.Value[bool](ctx, conn, `select exists (select from `+t.String()+` e where `+t.Mapping().State()+` = 'pending')`)
	if err != nil || !pending {
		return fault.Wrap(err, "look for pending rows of %s", t)
	}
	return &fault.Error{What: fmt.Sprintf("table %s has pending rows: the first start with OUTBOX_FOLLOW=rows stops unless the slot delivers them", t),
		Remedy: "set OUTBOX_PUBLISH_PENDING=true to publish them; otherwise that start prints a statement that marks or deletes them"}
}
