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

// skipLog queues the records of skipped rows and messages. The reader adds them, and the recorder writes them before the
// checkpoint passes their positions. Safe for concurrent use.
type skipLog struct {
	report telemetry.Reporter

	mu        sync.Mutex
	unwritten map[skipped.Reason]*skipped.Batch
}

func newSkipLog(report telemetry.Reporter) *skipLog {
	return &skipLog{report: report, unwritten: map[skipped.Reason]*skipped.Batch{}}
}

// add queues a skipped row or message to be recorded in Postgres, and counts it in the metrics. Call it before reporting any
// later position to the checkpoint.Tracker. Otherwise the checkpoint could advance first, and a crash would leave no record of
// the skip.
func (l *skipLog) add(s skipped.Skip) {
	l.report.Metrics.Skipped[s.Reason].Inc()
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unwritten[s.Reason] == nil {
		l.unwritten[s.Reason] = &skipped.Batch{}
	}
	l.unwritten[s.Reason].Add(s)
}

// write stores the queued records of skipped rows and messages.
//
// A permanent error, such as a missing migration, is reported but not returned. Otherwise any database user could stop the
// relay, by writing an invalid logical message that the relay must skip.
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

// countUnknownStatuses reports the rows that a backfill omits because their status is not a configured one. It stores nothing,
// since commands can find these rows by the same query. It ignores unreadable tables, which are reported elsewhere.
func (l *skipLog) countUnknownStatuses(ctx context.Context, db *endpoints.Database) {
	for _, table := range db.Tables.Usable().All() {
		if n, example, _ := skipped.CountUnknownStatuses(ctx, db.SQL, table, true); n > 0 {
			l.report.Metrics.Skipped[skipped.Status].Add(float64(n))
			l.report.Board.Raise(problem.UnknownStatuses, table.String(), "table", table.String(), "rows", n, "status", example,
				"remedy", skipped.RemedyForStatuses(table))
		}
	}
}
