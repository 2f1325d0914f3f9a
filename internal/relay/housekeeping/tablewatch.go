package housekeeping

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/telemetry"
)

// These are the intervals of TableWatch's checks.
const (
	columnsInterval     = 10 * time.Second
	partitionsInterval  = 10 * time.Second
	unpublishedInterval = time.Minute
)

// Recorder gives housekeeping jobs access to the session's SQL connection. Safe for concurrent use.
type Recorder interface {
	// Maintain runs the step function on the connection, on behalf of the named job. It returns only errors that must end the
	// session. If the function returns tableset.ErrChanged, the session finishes its events in flight and restarts.
	Maintain(ctx context.Context, job string, step func(context.Context, *endpoints.Database) error) error
	// Skip records that rows were neither published nor parked, so that the status command reports them.
	Skip(skipped.Skip)
	// Recorded returns the LSN up to which the relay has handled every event and saved the results in Postgres.
	Recorded() pglogrepl.LSN
}

// TableWatch polls the catalog for changes that replication doesn't report. It watches column types, partitions, new tables,
// and how much WAL the slot retains.
type TableWatch struct {
	recorder  Recorder
	report    telemetry.Reporter
	slotStats *telemetry.SlotStats
	attached  attached
}

// NewTableWatch returns a TableWatch that runs its queries on the recorder's connection.
func NewTableWatch(recorder Recorder, report telemetry.Reporter, slotStats *telemetry.SlotStats) *TableWatch {
	return &TableWatch{recorder: recorder, report: report, slotStats: slotStats}
}

// Jobs returns one periodic job for each check.
func (w *TableWatch) Jobs() []Job {
	every := func(pause time.Duration, name string, step func(context.Context, *endpoints.Database) error) Job {
		return Job{Step: func(ctx context.Context) (time.Duration, error) { return pause, w.recorder.Maintain(ctx, name, step) }}
	}
	return []Job{
		every(telemetry.SlotInterval, "slot", w.readSlot),
		every(columnsInterval, "columns", w.checkColumns),
		every(partitionsInterval, "partitions", w.checkPartitions),
		every(unpublishedInterval, "tables", w.checkPublished),
	}
}

func (w *TableWatch) readSlot(ctx context.Context, db *endpoints.Database) error {
	return w.slotStats.Refresh(ctx, db.Table, db.SQL, w.recorder.Recorded)
}

// checkColumns returns tableset.ErrChanged if a column's type has changed, and reports an id column that has lost its index. It
// does nothing in an interim session, which only recovers from a crash and then restarts (see tableset.Set).
func (w *TableWatch) checkColumns(ctx context.Context, db *endpoints.Database) error {
	if db.Tables.Interim {
		return nil
	}
	tables, err := db.CompareColumns(ctx)
	if err != nil {
		return err
	}
	var unindexed []string
	for _, table := range tables {
		if m := table.Mapping(); m.Unindexed && !m.ReadOnly {
			unindexed = append(unindexed, m.Name)
			w.report.Board.Raise(problem.UnindexedID, m.Name, "table", m.Name)
		}
	}
	w.report.Board.ClearOthers(problem.UnindexedID, unindexed...)
	return nil
}

// checkPublished reports tables that match OUTBOX_TABLE but are missing from the publication. Their inserts never reach the slot.
//
// A relay with a single table needs no such check: if that table leaves the publication, the session ends.
func (w *TableWatch) checkPublished(ctx context.Context, db *endpoints.Database) error {
	if db.Tables.Interim || !db.Table.Several() {
		return nil
	}
	unpublished, err := tableset.Unpublished(ctx, db.SQL, db.Table)
	if err != nil {
		// Ignore the error, since this check runs again later. If the connection is broken, its owner (the recorder) reports that.
		return nil
	}
	for _, table := range unpublished {
		w.report.Board.Raise(problem.TableUnpublished, table, "table", table, "publication", db.Table.Publication)
	}
	w.report.Board.ClearOthers(problem.TableUnpublished, unpublished...)
	w.report.Metrics.TablesUnpublished.Set(float64(len(unpublished)))
	return nil
}
