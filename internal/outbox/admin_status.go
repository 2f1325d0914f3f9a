package outbox

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// What a census reads at most: the rows with the newest ids, pages for the rows before them, and rows that
// have failed at some time.
const (
	CensusNewest = 10_000
	CensusPages  = 1_000
	CensusFailed = 10_000
)

// CensusSettings are the settings of a session that counts rows without being a burden: no plan reads the
// whole table, no statement takes longer than 10 s, and none waits long for a lock.
func CensusSettings() map[string]string {
	return map[string]string{"enable_seqscan": "off", "enable_bitmapscan": "off", "jit": "off",
		"max_parallel_workers_per_gather": "0", "statement_timeout": "10s", "lock_timeout": postgres.ShortLockWait}
}

// Census counts the rows of the first table in one statement. since is for Census.OldestSince.
func (t Table) Census(ctx context.Context, conn *pgx.Conn, since time.Time) (mapping.Census, error) {
	return t.Mapping().CountRows(ctx, conn, CensusNewest, CensusPages, since)
}

// FailedRow is a failed row as people see it: in `status --json` and on the status page, whose names of
// members it has. Its types and its reason are cut. Its id is whole, since a retry needs it.
type FailedRow struct {
	ID            string    `json:"id"`
	AggregateType string    `json:"aggregate_type"`
	EventType     string    `json:"event_type"`
	FailedAt      time.Time `json:"failed_at"` // of the last failure
	Reason        string    `json:"reason"`    // of the last failure
	Attempts      int       `json:"failed_attempts"`
}

// Parked counts the parked rows, and has some of them.
type Parked struct {
	// Count includes the followers.
	Count int64
	// Followers counts the rows that are parked only because an earlier event of their aggregate is.
	Followers int64
	// IsExact is false if the counts are lower bounds.
	IsExact bool
	// Newest lists the newest parked rows. A table's followers are included only if it has no other parked rows.
	Newest []FailedRow
}

// ReadParked counts the parked rows, and returns up to list of them. It finds them by the index on failed_at, which also has rows
// that failed once and were retried since. If that index has more than CensusFailed rows, it reads only the newest and the oldest.
func (t Table) ReadParked(ctx context.Context, conn *pgx.Conn, list int) (Parked, error) {
	tables := t.set()
	byTable, err := postgres.ReadEach(ctx, conn, tables.tables, func(ctx context.Context, conn postgres.Queryer, one Table) (Parked, error) {
		parked, err := one.readOwnParked(ctx, conn, list)
		for i := range parked.Newest {
			parked.Newest[i].ID = tables.storedID(Part{Table: one}, parked.Newest[i].ID)
		}
		return parked, err
	})
	if err != nil {
		return Parked{}, err
	}
	all := Parked{IsExact: true, Newest: []FailedRow{}}
	for _, parked := range byTable {
		all.Count += parked.Count
		all.Followers += parked.Followers
		all.IsExact = all.IsExact && parked.IsExact
		all.Newest = append(all.Newest, parked.Newest...)
	}
	slices.SortStableFunc(all.Newest, func(a, b FailedRow) int { return b.FailedAt.Compare(a.FailedAt) })
	all.Newest = all.Newest[:min(list, len(all.Newest))]
	return all, nil
}

// readOwnParked is ReadParked for one table, with its own ids.
func (t Table) readOwnParked(ctx context.Context, conn postgres.Queryer, list int) (parked Parked, err error) {
	m := t.Mapping()
	rows := `select f.id, ` + m.Text("aggregate_type") + ` as aggregate_type, ` + m.Text("event_type") + ` as event_type,
			f.failed_at, ` + m.LastReason() + ` as reason, f.failed_attempts, ` + m.State() + ` as status from ` + m.WithFailures()
	seen := ` from (with newest as materialized (` + rows + ` where f.failed_at is not null order by f.failed_at desc limit $1)
		select * from newest union all (` + rows + ` where f.failed_at < (select min(failed_at) from newest) order by f.failed_at limit $1)) as seen`
	isFollower := fault.ParkedAsFollower.Matches("reason")
	var looked int
	err = conn.QueryRow(ctx, `select count(*) filter (where status = 'failed'), count(*) filter (where status = 'failed' and `+isFollower+`), count(*)`+seen,
		CensusFailed).Scan(&parked.Count, &parked.Followers, &looked)
	if err != nil {
		return Parked{}, fmt.Errorf("count the parked rows of %s: %w", t, err)
	}
	parked.IsExact = looked < CensusFailed
	newest, err := shown(func(text func(string) string) ([]FailedRow, error) {
		// One character more than is shown leaves it to Cut to mark the end.
		beginning := func(column string) string { return text(fmt.Sprintf("left(%s, %d)", column, quote.MaxReason+1)) }
		rows, _ := conn.Query(ctx, `select `+text("id")+`, `+beginning("aggregate_type")+`, `+beginning("event_type")+`, failed_at,
				`+beginning("reason")+`, failed_attempts`+seen+`
			where status = 'failed' and ($3 or not `+isFollower+`) order by failed_at desc limit $2`, CensusFailed, list, parked.Followers == parked.Count)
		return pgx.CollectRows(rows, pgx.RowToStructByPos[FailedRow])
	})
	for i, row := range newest {
		newest[i].AggregateType, newest[i].EventType, newest[i].Reason = quote.Cut(row.AggregateType), quote.Cut(row.EventType), quote.CutReason(row.Reason)
	}
	parked.Newest = newest
	return parked, fault.Wrap(err, "list the parked rows of %s", t)
}
