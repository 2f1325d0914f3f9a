package housekeeping

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/skipped"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/telemetry"
)

// Pauses between two checks of a TableWatch.
const (
	columnsInterval     = 10 * time.Second
	partitionsInterval  = 10 * time.Second
	unpublishedInterval = time.Minute
)

// Recorder lends the SQL connection of a session. Safe for concurrent use.
type Recorder interface {
	// Maintain runs a step of the named job on the connection. It returns only errors that must end the session.
	// After tableset.ErrChanged, the session drains and restarts.
	Maintain(ctx context.Context, job string, step func(context.Context, *endpoints.Database) error) error
	// Skip notes rows that are neither published nor parked.
	Skip(skipped.Skip)
	// Recorded returns the LSN up to which all WAL is read and recorded.
	Recorded() pglogrepl.LSN
}

// TableWatch follows the changes of the tables and of the slot that the slot itself doesn't show.
type TableWatch struct {
	recorder  Recorder
	report    telemetry.Reporter
	slotStats *telemetry.SlotStats
	attached  attached
}

// NewTableWatch returns the watch of a session.
func NewTableWatch(recorder Recorder, report telemetry.Reporter, slotStats *telemetry.SlotStats) *TableWatch {
	return &TableWatch{recorder: recorder, report: report, slotStats: slotStats}
}

// Jobs returns the checks.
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

// checkColumns returns tableset.ErrChanged if a column has another type by now, and reports an index that was dropped.
// Nothing keeps the application from altering a table that is used as it is. An interim session ends by itself.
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

// checkPublished reports the tables that match OUTBOX_TABLE and aren't published: nothing in the slot shows them.
// A relay of one table runs no statement for it, since its session ends without that table.
func (w *TableWatch) checkPublished(ctx context.Context, db *endpoints.Database) error {
	if db.Tables.Interim || !db.Table.Several() {
		return nil
	}
	unpublished, err := tableset.Unpublished(ctx, db.SQL, db.Table)
	if err != nil {
		return nil // the recorder reports a broken connection
	}
	for _, table := range unpublished {
		w.report.Board.Raise(problem.TableUnpublished, table, "table", table, "publication", db.Table.Publication)
	}
	w.report.Board.ClearOthers(problem.TableUnpublished, unpublished...)
	w.report.Metrics.TablesUnpublished.Set(float64(len(unpublished)))
	return nil
}
