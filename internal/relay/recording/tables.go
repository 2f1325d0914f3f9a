package recording

import (
	"context"
	"errors"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/problem"
)

// watchTables reports unusable tables, and stops the session if the set of tables has changed. It doesn't stop an interim
// session, which only recovers from a crash and then restarts anyway.
func (r *Recorder) watchTables(ctx context.Context) error {
	tables := r.conn.db.Tables
	r.reportTableProblems(tables)
	if tables.Interim {
		return nil
	}
	err := tables.CheckCatalog(ctx)
	if err == nil {
		err = tables.CheckMembers(ctx)
	}
	if errors.Is(err, tableset.ErrChanged) {
		r.rounds.stop(err)
		return nil
	}
	return err
}

func (r *Recorder) reportTableProblems(tables *tableset.Set) {
	var unusable []string
	unwritten := 0
	for _, m := range tables.Members {
		e := tables.Entry(m)
		name := m.Table.String()
		if e.Problem != "" {
			unusable = append(unusable, name)
			r.report.Board.Raise(problem.TableFailing, name, "table", name, "error", e.Problem, "remedy", e.Remedy)
		} else if r.rows.isFailing(m.Table) {
			unwritten++
		}
	}
	r.report.Metrics.TablesFailing.Set(float64(len(unusable) + unwritten))
	r.report.Board.ClearOthers(problem.TableFailing, unusable...)
}
