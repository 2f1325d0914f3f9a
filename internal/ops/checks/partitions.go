package checks

import (
	"context"

	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/partitions"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

// partitionChecks warn of rows that retention can't remove, because they have no partition of their own.
var partitionChecks = []*Check{
	{Kind: problem.PartitionMissing, Scope: EachSurvey, needs: []string{"postgres.migrations"}, applies: mayDropPartitions,
		judge: searchTables(findInEach(partitions.CheckSupply), "")},
	{Kind: problem.ExpiredRowsStay, Scope: EachSurvey, needs: []string{"parked"}, applies: mayDropPartitions, judge: judgeDefaultPartitions},
}

// mayDropPartitions is false with OUTBOX_TABLE_LAYOUT=as-is, where retention deletes rows from all partitions instead.
func mayDropPartitions(s facts.Settings) bool {
	return s.Relay.Housekeeping.Retention > 0 && !s.Relay.Table.Columns.AsIs
}

func judgeDefaultPartitions(ctx context.Context, f *facts.Set) (Result, error) {
	check := func(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
		return partitions.CheckDefault(ctx, conn, t, f.Settings.Relay.Housekeeping.Retention)
	}
	return searchTables(findInEach(check), "")(ctx, f)
}
