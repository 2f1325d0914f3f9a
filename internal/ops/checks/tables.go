package checks

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

// otherTableChecks are about one of several tables, which stops no other.
var otherTableChecks = []*Check{
	{Kind: problem.TableUnpublished, Scope: EachStatus, needs: []string{"postgres.migrations"}, judge: judgeUnpublishedTables},
	{Kind: problem.TableMissing, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: withFact(pickTables, judgeMissingTable)},
	{Kind: problem.TableTakenOut, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: judgeTakenOutTables,
		gaps: []provenance.GapKind{provenance.TakenOutTable}},
	{Kind: problem.TableFailing, Scope: EachStatus, needs: []string{"postgres.migrations"}, judge: withFact(pickTables, judgeFailingTables)},
	{Kind: problem.EventsDeferred, Scope: EachStatus, needs: []string{"postgres.migrations"}, judge: searchTables(FindDeferred, "")},
}

func pickTables(f *facts.Set) facts.Fact[facts.Tables] { return f.Tables }

// judgeOtherTables checks the additional tables as a start does, and the privileges on them.
func judgeOtherTables(ctx context.Context, f *facts.Set) (Result, error) {
	var others int
	var grants []string
	err := f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		joined, _, err := f.Settings.Relay.Table.Join(ctx, conn)
		if err != nil {
			return err
		}
		others = len(joined.All()) - 1
		if joined, err = tableset.Check(ctx, conn, joined); err != nil {
			return err
		}
		grants, _, err = joined.MissingGrants(ctx, conn, f.Settings.Relay.Housekeeping.Uses())
		return err
	})
	if len(grants) > 0 {
		return reportMissingGrants(ctx, f, grants), nil
	}
	return sortError(err, "%d more are published", others)
}

// judgeOtherMigrations stops after a while if there are very many tables, and says how far it came.
func judgeOtherMigrations(ctx context.Context, f *facts.Set) (Result, error) {
	tables, err := f.Tables(ctx)
	others := tables.All.All()[1:]
	deadline := time.Now().Add(facts.Patience / 3)
	for i := 0; i < len(others) && err == nil; i++ {
		if time.Now().After(deadline) {
			return skip(fmt.Sprintf("there was time for only %d of %d tables; the table's owner can check all with `outbox-relay migrate`", i, len(others))), nil
		}
		err = f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) error {
			return findDrift(ctx, conn, f.Settings.Migrate, others[i])
		})
	}
	return sortError(err, "migrate has nothing to change")
}

func judgeUnpublishedTables(ctx context.Context, f *facts.Set) (Result, error) {
	tables, err := f.Tables(ctx)
	if err != nil {
		return Result{}, err
	}
	names, err := facts.Ask(ctx, f, func(ctx context.Context, conn *pgx.Conn) ([]string, error) {
		return tableset.Unpublished(ctx, conn, tables.All)
	})
	if len(names) == 0 {
		return report(), err
	}
	return report(&fault.Error{What: "not published: " + strings.Join(names, ", "),
		Remedy: "their events stay pending until you run `outbox-relay migrate` as the table's owner", Shell: "outbox-relay migrate"}), err
}

func judgeMissingTable(tables facts.Tables, _ facts.Settings) Result {
	if tables.Missing == nil {
		return report()
	}
	return report(&fault.Error{What: tables.Missing.What})
}

func judgeTakenOutTables(ctx context.Context, f *facts.Set) (Result, error) {
	record, err := f.Record(ctx)
	if err != nil || !record.OpenGaps().Has(provenance.TakenOutTable) {
		return report(), err
	}
	found, err := facts.AskTables(ctx, f, func(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (found []*fault.Error, _ error) {
		takenOut, err := record.FindTakenOut(ctx)
		for _, table := range tables.WithTables(takenOut).All()[1:] {
			if rows := describePendingRows(ctx, conn, table); rows != "" {
				found = append(found, &fault.Error{What: "table " + table.String() + " was taken out of OUTBOX_TABLE, and " + rows})
			}
		}
		return found, err
	})
	return report(found...), err
}

// describePendingRows returns an empty string if the table has none. A table may have been taken out because it can't be read.
func describePendingRows(ctx context.Context, conn *pgx.Conn, table outbox.Table) string {
	var census mapping.Census
	table, err := table.Resolve(ctx, conn)
	if err == nil {
		census, err = table.Census(ctx, conn, time.Time{})
	}
	switch rows := census.Pending + census.Scheduled; {
	case err != nil:
		return "its pending rows can't be counted: " + fault.Of(err).What
	case rows == 0:
		return ""
	case census.Exact:
		return fmt.Sprintf("has %d pending rows", rows)
	default:
		return fmt.Sprintf("has about %d pending rows", rows)
	}
}

func judgeFailingTables(tables facts.Tables, _ facts.Settings) Result {
	return report(tables.Failing...)
}

// FindDeferred describes the tables that have deferred events.
func FindDeferred(ctx context.Context, conn *pgx.Conn, t outbox.Table) (found []*fault.Error, err error) {
	tables, err := tableset.FindDeferring(ctx, conn, t.All())
	if err != nil {
		return nil, err
	}
	return inspect.FindInEach(ctx, conn, tables, func(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
		if exist, err := tableset.HasDeferred(ctx, conn, t); err != nil || !exist {
			return err
		}
		return &fault.Error{What: fmt.Sprintf("events of outbox_emit for table %s wait in outbox_relay_deferred", t),
			Remedy: "start a relay of this release, or see its log"}
	})
}
