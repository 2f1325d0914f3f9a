package relay

import (
	"context"
	"errors"
	"time"

	"outbox-relay/internal/tableset"
)

// watchTables reports the tables that can't be used, and ends the reading if the next session has other tables. An
// interim session ends by itself.
func (r *recorder) watchTables(ctx context.Context) error {
	tables := r.conn.db.tables
	r.reportTableProblems(tables)
	if tables.Interim {
		return nil
	}
	r.countUnpublished(ctx)
	err := tables.CheckCatalog(ctx)
	if err == nil {
		err = tables.CheckMembers(ctx)
	}
	if err == nil {
		err = r.watchColumns(ctx)
	}
	if errors.Is(err, tableset.ErrChanged) {
		r.stop(err)
		return nil
	}
	return err
}

func (r *recorder) reportTableProblems(tables *tableset.Set) {
	failing := 0
	for _, m := range tables.Members {
		if e := tables.Entry(m); e.Problem != "" {
			failing++
			r.report.causes.tables.Again("a table can't be used: its rows stay pending, and the others continue", "table", m.Table.String(), "error", e.Problem, "remedy", e.Remedy)
		} else if r.rows.isFailing(m.Table) {
			failing++
		}
	}
	r.report.metrics.tablesFailing.Set(float64(failing))
	if failing == 0 {
		r.report.causes.tables.Over("no more tables that can't be used")
	}
}

// countUnpublished exports, once a minute, how many tables match OUTBOX_TABLE and aren't published: nothing in the slot
// shows them. A relay of one table runs no statement for it.
func (r *recorder) countUnpublished(ctx context.Context) {
	if time.Since(r.publication.counted) < time.Minute {
		return
	}
	r.publication.counted = time.Now()
	if _, unpublished, err := r.conn.db.table.Join(ctx, r.conn.db.sql); err == nil { // the start reports a missing table
		r.report.metrics.tablesUnpublished.Set(float64(len(unpublished)))
	}
}
