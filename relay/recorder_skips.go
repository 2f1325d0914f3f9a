package relay

import (
	"context"
	"sync"

	"outbox-relay/internal/skipped"
)

// skipLog carries skips from the reader to the recorder, which writes them before the checkpoint passes them.
// Safe for concurrent use.
type skipLog struct {
	report reports

	mu        sync.Mutex
	unwritten map[skipped.Reason]*skipped.Batch
}

func newSkipLog(report reports) *skipLog {
	return &skipLog{report: report, unwritten: map[skipped.Reason]*skipped.Batch{}}
}

// add counts and copies a skip. It must come before the tracker learns of any later position.
func (l *skipLog) add(s skipped.Skip) {
	l.report.metrics.skipped[s.Reason].Inc()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unwritten[s.Reason] == nil {
		l.unwritten[s.Reason] = &skipped.Batch{}
	}
	l.unwritten[s.Reason].Add(s)
}

// write records the skips. A lasting error, as in a database that isn't migrated, is only logged: anybody who may
// connect can cause a skip, so none may stop the relay.
func (l *skipLog) write(ctx context.Context, db *database) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for reason, batch := range l.unwritten {
		switch err := batch.Write(ctx, db.sql, db.table.Kept(skipped.TableName), db.table.Slot, reason); {
		case err == nil:
		case ctx.Err() != nil || passes(err):
			return err
		default:
			l.report.causes.skips.Again("skipped events can't be recorded: status and wait don't report them", "error", err, "remedy", "outbox-relay migrate")
			l.report.causes.skips.Lapse("no more skipped events that can't be recorded")
		}
		delete(l.unwritten, reason)
	}
	return nil
}

// countUnknownStatuses counts the rows that a backfill leaves out for their status. They need no record, since the
// commands find them by the same query. A table that can't be read is reported elsewhere.
func (l *skipLog) countUnknownStatuses(ctx context.Context, db *database) {
	for _, table := range db.tables.Usable().All() {
		if n, example, _ := skipped.CountUnknownStatuses(ctx, db.sql, table, true); n > 0 {
			l.report.metrics.skipped[skipped.Status].Add(float64(n))
			l.report.log.Warn("rows with an unknown status are not published", "table", table.String(), "rows", n, "status", example)
		}
	}
}
