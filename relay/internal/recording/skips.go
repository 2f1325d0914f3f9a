package recording

import (
	"context"
	"sync"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/skipped"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/relay/internal/telemetry"
)

// skipLog carries skips from the reader to the recorder, which writes them before the checkpoint passes them.
// Safe for concurrent use.
type skipLog struct {
	report telemetry.Reporter

	mu        sync.Mutex
	unwritten map[skipped.Reason]*skipped.Batch
}

func newSkipLog(report telemetry.Reporter) *skipLog {
	return &skipLog{report: report, unwritten: map[skipped.Reason]*skipped.Batch{}}
}

// add counts and copies a skip. It must come before the tracker learns of any later position.
func (l *skipLog) add(s skipped.Skip) {
	l.report.Metrics.Skipped[s.Reason].Inc()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unwritten[s.Reason] == nil {
		l.unwritten[s.Reason] = &skipped.Batch{}
	}
	l.unwritten[s.Reason].Add(s)
}

// write records the skips. A lasting error, as in a database that isn't migrated, is only logged: anybody who may
// connect can cause a skip, so none may stop the relay.
func (l *skipLog) write(ctx context.Context, db *endpoints.Database) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for reason, batch := range l.unwritten {
		switch err := batch.Write(ctx, db.SQL, db.Table.Kept(skipped.TableName), db.Table.Slot, reason); {
		case err == nil:
			l.report.Board.AskForSurvey()
		case ctx.Err() != nil || errclass.Of(err).Is(errclass.Transient):
			return err
		default:
			l.report.Board.Raise(problem.SkipsUnrecorded, "", "error", err)
		}
		delete(l.unwritten, reason)
	}
	return nil
}

// countUnknownStatuses counts the rows that a backfill leaves out for their status. They need no record, since the
// commands find them by the same query. A table that can't be read is reported elsewhere.
func (l *skipLog) countUnknownStatuses(ctx context.Context, db *endpoints.Database) {
	for _, table := range db.Tables.Usable().All() {
		if n, example, _ := skipped.CountUnknownStatuses(ctx, db.SQL, table, true); n > 0 {
			l.report.Metrics.Skipped[skipped.Status].Add(float64(n))
			l.report.Board.Raise(problem.UnknownStatuses, table.String(), "table", table.String(), "rows", n, "status", example,
				"remedy", skipped.RemedyForStatuses(table))
		}
	}
}
