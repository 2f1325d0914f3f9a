package checks

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/problem"
)

// eventChecks find events that would be published never, twice or late.
var eventChecks = []*Check{
	{Name: "statuses", Scope: EachSurvey, Kind: problem.UnknownStatuses, needs: []string{"relay.parked"}, judge: judgeStatuses},
	{Name: "skipped", Scope: EachSurvey, Kind: problem.Skipped, needs: []string{"migrations"},
		judge: searchTables(findSkips, "the relay has recorded no skipped row or message")},
	{Name: "other_publisher", Scope: EachSurvey, Kind: problem.OtherMarks, needs: []string{"migrations"},
		judge: searchTables(findOtherPublisher, "the relay has lately found no row that somebody else had marked")},
	{Name: "marker", needs: []string{"migrations"}, judge: judgeMarker},
	{Name: "ids", needs: []string{"migrations"}, judge: searchTables(findInEach(checkUniqueIDs), "none is known to repeat")},
	{Name: "unique_keys", needs: []string{"migrations"},
		judge: searchForAdvice(findInEach(inspect.CheckUniqueKeys), "none lets a pending row absorb a later change")},
	{Name: "old_rows", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"relay.parked"}, unread: startUnread, judge: judgeOldRows},
	{Name: "payloads", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"relay.parked"}, unread: startUnread, judge: judgePayloads},
	{Name: "empty_bodies", needs: []string{"migrations"}, applies: backfillsTableAsIs, judge: judgeEmptyBodies},
	{Name: "time_zone", needs: []string{"migrations"}, judge: judgeTimeZone},
	{Name: "backups", needs: []string{"migrations"},
		judge: searchForAdvice(inspect.FindDumpRoles, "each role that can dump the application's tables can dump the relay's")},
	{Name: "api_roles", needs: []string{"migrations"}, judge: judgeAPIRoles},
	{Name: "other_roles", needs: []string{"migrations"},
		judge: searchForAdvice(inspect.FindUnintendedRoles, "none is known to have the relay's or a writer's privileges by accident")},
	{Name: "indexes", needs: []string{"migrations"}, judge: searchForAdvice(findInEach(inspect.CheckIndexes), "none is known to slow down lookups by id")},
	{Name: "sweep", needs: []string{"migrations"}, judge: judgeSweep},
}

// tableFinder looks for faults in the tables of a relay.
type tableFinder func(context.Context, *pgx.Conn, outbox.Table) ([]*fault.Error, error)

// searchTables returns a judge that reports the faults of a finder.
func searchTables(find tableFinder, note string) judge {
	return func(ctx context.Context, f *facts.Set) (Result, error) {
		found, err := facts.AskTables(ctx, f, find)
		return report(found...).withNote("%s", note), err
	}
}

// searchForAdvice is searchTables for warnings that only doctor shows.
func searchForAdvice(find tableFinder, note string) judge {
	return func(ctx context.Context, f *facts.Set) (Result, error) {
		found, err := facts.AskTables(ctx, f, find)
		if len(found) == 0 {
			return pass("%s", note), err
		}
		return advise(fault.Join(found)), err
	}
}

func judgeAPIRoles(ctx context.Context, f *facts.Set) (Result, error) {
	found, err := facts.AskTables(ctx, f, findInEach(inspect.CheckAPIRoles))
	if len(found) == 0 {
		return pass("no role of an HTTP API can write to the built-in table through default privileges"), err
	}
	return reportAs(Fault, nil, fault.Join(found)), err
}

// judgeStatuses only warns before the first start on an application's table. Its poller is still running, and may give each row
// a status of its own while it sends it.
func judgeStatuses(ctx context.Context, f *facts.Set) (Result, error) {
	found, err := facts.AskTables(ctx, f, findInEach(checkStatuses))
	if len(found) == 0 {
		return pass("the newest rows have a known status"), err
	}
	if progress, unread := f.Progress(ctx); unread != nil || progress.Checkpoint != nil || !f.Settings.Relay.Table.Columns.AsIs {
		return report(found...), err
	}
	return reportAs(Warning, problem.UnknownStatuses, &fault.Error{What: fault.Join(found).What,
		Remedy: "if your poller has claimed them, run doctor again after its stop, and set the remaining ones back to pending; " +
			"otherwise add the value to OUTBOX_STATUS_PENDING, OUTBOX_STATUS_PUBLISHED or OUTBOX_STATUS_IGNORED before the first start"}), err
}

// judgeMarker predicts the marks of new rows only before the first start. Later, the relay reports those that are refused.
func judgeMarker(ctx context.Context, f *facts.Set) (Result, error) {
	check := inspect.CheckMarkerValues
	if progress, err := f.Progress(ctx); err == nil && progress.Checkpoint == nil {
		check = inspect.CheckFirstMarks
	}
	return searchTables(findInEach(check), "no type or constraint refuses the values that the relay writes")(ctx, f)
}

func judgePayloads(ctx context.Context, f *facts.Set) (Result, error) {
	found, err := facts.AskTables(ctx, f, findInEach(inspect.CheckLargeObjects))
	if len(found) > 0 && f.Settings.HasSeveralTables() { // a start doesn't stop for one of several tables
		return reportAs(Fault, nil, fault.Join(found)), err
	}
	return report(found...).withNote("none refers to a large object"), err
}

func backfillsTableAsIs(s facts.Settings) bool { return s.Relay.Table.Columns.AsIs && s.Relay.Backfill }

func judgeEmptyBodies(ctx context.Context, f *facts.Set) (Result, error) {
	if progress, err := f.Progress(ctx); err != nil || progress.Checkpoint != nil {
		return pass("checked only before the first start"), err
	}
	return searchForAdvice(findInEach(inspect.CheckEmptyBodies), "each pending row has a payload")(ctx, f)
}

func judgeTimeZone(ctx context.Context, f *facts.Set) (Result, error) {
	defaults, _ := f.Defaults(ctx) // CheckZone also takes an unknown zone
	check := func(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
		return inspect.CheckZone(ctx, conn, t, defaults.Zone)
	}
	note := "no default writes the time of another zone than " + pgtime.ZoneName(f.Settings.Relay.Table.Columns.Zone)
	return searchForAdvice(findInEach(check), note)(ctx, f)
}

func judgeSweep(ctx context.Context, f *facts.Set) (Result, error) {
	if !f.Settings.Relay.Table.Columns.FollowsRows {
		return pass("not needed: the relay follows inserts"), nil
	}
	return searchForAdvice(sweep.FindUnindexed, "it reads only rows that are pending and due")(ctx, f)
}

// findInEach returns a finder for the faults of a check of each table.
func findInEach(check inspect.TableCheck) tableFinder {
	return func(ctx context.Context, conn *pgx.Conn, t outbox.Table) ([]*fault.Error, error) {
		return inspect.FindInEach(ctx, conn, t.All(), check)
	}
}

// checkUniqueIDs looks at the newest rows of an application's table, where no constraint may ensure it.
func checkUniqueIDs(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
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

// findSkips describes the skips that the relay has recorded.
func findSkips(ctx context.Context, conn *pgx.Conn, t outbox.Table) (found []*fault.Error, err error) {
	totals, err := skipped.ReadTotals(ctx, conn, t.Kept(postgres.SkippedTable), t.Slot)
	for _, total := range totals {
		found = append(found, total.Describe(t.Own(postgres.SkippedTable), t.Slot))
	}
	return found, err
}

// checkStatuses reports a table whose newest rows have a status that the relay doesn't know. The relay
// has no record of those that are older than its slot.
func checkStatuses(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	n, example, err := skipped.CountUnknownStatuses(ctx, conn, t, false)
	if err != nil || n == 0 {
		return err
	}
	return &fault.Error{What: fmt.Sprintf("table %s has %s with a status that the relay doesn't publish, such as %s", t, figure.Rows(n), example),
		Remedy: skipped.RemedyForStatuses(t)}
}
