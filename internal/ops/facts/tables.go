package facts

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/rowread"
)

// Tables are those of OUTBOX_TABLE, with their layouts.
type Tables struct {
	All outbox.Table
	// Usable leaves out the additional tables that are in Failing.
	Usable outbox.Table
	// Failing has the problems that the relay has recorded for its tables.
	Failing []*fault.Error
	// Missing describes a table that OUTBOX_TABLE names and that doesn't exist, or is nil.
	Missing *fault.Error
}

const (
	listedParked = 5
	// StandsAfter is how long the checkpoint may stand still while rows wait. The census finds the oldest pending row that is
	// at most so much older than the checkpoint.
	StandsAfter = time.Minute
)

func (r *reader) addTableFacts() {
	s := r.set
	s.FirstTable = fromPostgres(r, func(ctx context.Context, conn *pgx.Conn) (outbox.Table, error) {
		table := s.Settings.Relay.Table
		layout, err := table.ReadLayout(ctx, conn)
		if err != nil {
			return table, err
		}
		return table.As(layout), nil
	})
	s.Trigger = fromFirstTable(r, outbox.Table.ReadTrigger)
	s.Publication = fromFirstTable(r, outbox.Table.PublicationFaults)
	s.Locks = fromPostgres(r, r.findLastingLocks)
	s.Census = fromUsableTables(r, r.countRows)
	s.Parked = fromUsableTables(r, readParked)
	s.Samples = fromUsableTables(r, func(ctx context.Context, conn *pgx.Conn, tables outbox.Table) ([]rowread.SubjectSample, error) {
		return rowread.SampleSubjects(ctx, conn, tables, s.Settings.Sink().Message)
	})
}

func fromFirstTable[T any](r *reader, read func(outbox.Table, context.Context, *pgx.Conn) (T, error)) Fact[T] {
	return Once(func(ctx context.Context) (value T, _ error) {
		table, err := r.set.FirstTable(ctx)
		if err != nil {
			return value, err
		}
		return Ask(ctx, r.set, func(ctx context.Context, conn *pgx.Conn) (T, error) { return read(table, ctx, conn) })
	})
}

func fromUsableTables[T any](r *reader, read func(context.Context, *pgx.Conn, outbox.Table) (T, error)) Fact[T] {
	return Once(func(ctx context.Context) (T, error) { return AskTables(ctx, r.set, read) })
}

// AskTables is Ask for a question about the usable tables.
func AskTables[T any](ctx context.Context, s *Set, read func(context.Context, *pgx.Conn, outbox.Table) (T, error)) (value T, _ error) {
	tables, err := s.Tables(ctx)
	if err != nil {
		return value, err
	}
	return Ask(ctx, s, func(ctx context.Context, conn *pgx.Conn) (T, error) { return read(ctx, conn, tables.Usable) })
}

func (r *reader) findTables(ctx context.Context, conn *pgx.Conn) (Tables, error) {
	joined, _, err := r.set.Settings.Relay.Table.Join(ctx, conn)
	missing, isMissing := errors.AsType[*fault.Error](err)
	if err != nil && !isMissing {
		return Tables{}, err
	}
	resolved, err := joined.Resolve(ctx, conn)
	if err != nil {
		return Tables{}, err
	}
	return readFailingTables(ctx, conn, Tables{All: resolved, Missing: missing})
}

// readFailingTables fills in Usable and Failing.
func readFailingTables(ctx context.Context, conn *pgx.Conn, tables Tables) (Tables, error) {
	tables.Usable = tables.All
	roster, err := tableset.ReadRoster(ctx, conn, tables.All)
	for _, oid := range roster.OIDs() {
		entry := roster[oid]
		if entry.Problem == "" {
			continue
		}
		name := entry.Name.String()
		tables.Failing = append(tables.Failing, &fault.Error{What: "table " + name + " can't be used: " + entry.Problem, Remedy: entry.Remedy})
		others := slices.DeleteFunc(tables.Usable.All()[1:], func(t outbox.Table) bool { return t.String() == name })
		tables.Usable = tables.Usable.WithTables(others)
	}
	return tables, err
}

func (r *reader) countRows(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (all mapping.Census, _ error) {
	progress, err := r.set.Progress(ctx)
	if err != nil {
		return all, err
	}
	var since time.Time
	if progress.Checkpoint != nil {
		since = progress.Checkpoint.UpdatedAt.Add(-StandsAfter)
	}
	counts, err := postgres.ReadEach(ctx, conn, tables.All(), func(ctx context.Context, conn postgres.Queryer, t outbox.Table) (mapping.Census, error) {
		census, err := t.Mapping().CountRows(ctx, conn, outbox.CensusNewest, outbox.CensusPages, since)
		return census, explainSlowCount(err, t)
	})
	if err != nil {
		return all, err
	}
	all = counts[0]
	for _, census := range counts[1:] {
		all.Add(census)
	}
	return all, nil
}

func readParked(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (outbox.Parked, error) {
	parked, err := tables.ReadParked(ctx, conn, listedParked)
	for i := range parked.Newest {
		parked.Newest[i].FailedAt = parked.Newest[i].FailedAt.UTC()
	}
	return parked, explainSlowCount(err, tables)
}

func explainSlowCount(err error, table outbox.Table) error {
	if !postgres.HasCode(err, pgerrcode.QueryCanceled) {
		return err
	}
	return &fault.Error{What: "counting takes longer than " + outbox.CensusSettings()["statement_timeout"],
		Remedy: "as the table's owner, run " + quote.Statement("VACUUM (ANALYZE) "+table.String()), Cause: err}
}

// findLastingLocks looks twice, so that it leaves out the locks of a quick migration.
func (r *reader) findLastingLocks(ctx context.Context, conn *pgx.Conn) ([]inspect.Lock, error) {
	table := r.set.Settings.Relay.Table
	first, err := inspect.FindLocks(ctx, conn, table)
	if len(first) == 0 {
		return nil, err
	}
	if err := wait.For(ctx, time.Second); err != nil {
		return nil, err
	}
	second, err := inspect.FindLocks(ctx, conn, table)
	return slices.DeleteFunc(second, func(lock inspect.Lock) bool {
		return !slices.ContainsFunc(first, func(earlier inspect.Lock) bool { return earlier.Transaction == lock.Transaction })
	}), err
}
