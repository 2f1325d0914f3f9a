package checks

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
)

// passedRowChecks find rows that are still pending, although the relay has already published newer ones. The relay won't publish them by
// itself.
var passedRowChecks = []*Check{
	// The search waits for the relay to pass a mark.
	{Kind: problem.RowsPassed, Scope: EachSurvey, needs: []string{"parked"}, judge: judgePassedRows,
		unread: "it isn't known whether the relay has passed pending rows",
		causes: []string{reportCheck, "not_advancing", "stream_refuses", "postgres.slot", "postgres.slot_reader",
			"nats.connection", "nats.stream", "nats.stream_kind", "nats.stream_subjects", "nats.stream_checkpoint"}},
}

func judgePassedRows(ctx context.Context, f *facts.Set) (Result, error) {
	config := f.Settings.Relay
	if progress, err := f.Progress(ctx); err != nil || progress.Checkpoint == nil || config.Table.Mode == outbox.Keep {
		return report(), err
	}
	found, err := facts.AskTables(ctx, f, func(ctx context.Context, conn *pgx.Conn, tables outbox.Table) ([]*fault.Error, error) {
		passed, err := inspect.FindPassedRows(ctx, conn, tables, f.Settings.MaxPages, config.Backfill || tables.Columns.FollowsRows)
		if len(passed) > 0 && err == nil {
			passed = prependFormerRows(ctx, conn, tables, passed)
		}
		return passed, err
	})
	if err != nil && isExplainedByLock(ctx, f) {
		return skip("a lock keeps the relay from marking rows"), nil
	}
	return report(found...), err
}

// prependFormerRows puts the rows of former settings first, if it finds some. They are among the passed ones, and must not be replayed unseen.
func prependFormerRows(ctx context.Context, conn *pgx.Conn, tables outbox.Table, passed []*fault.Error) []*fault.Error {
	earlier, _ := tableset.ReadEarlier(ctx, conn, tables) // the passed rows are reported in any case
	former, _ := inspect.FindFormerRows(ctx, conn, tables.All(), earlier.Formers)
	if former == nil {
		return passed
	}
	found := []*fault.Error{{What: "the settings have changed, and the relay has passed old rows: " + former.What, Remedy: former.Remedy}}
	for _, rows := range passed {
		found = append(found, &fault.Error{What: rows.What, Remedy: "only for rows that were neither published nor scheduled under the former settings: " + rows.Remedy})
	}
	return found
}
