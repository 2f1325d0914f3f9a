package relay

import (
	"context"
	"errors"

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
	err := tables.CheckCatalog(ctx)
	if err == nil {
		err = tables.CheckMembers(ctx)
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
