package recording

import (
	"context"
	"sync"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
)

// skipLog is a queue of skipped rows and messages. The recorder writes each entry to Postgres before the checkpoint passes the
// entry's position. Safe for concurrent use.
type skipLog struct {
	report telemetry.Reporter
	// incidents gets the skips that have no other record. Only the methods that take the connection use it.
	incidents *incidentLog

	mu        sync.Mutex
	unwritten map[skipped.Reason]*skipped.Batch
}

func newSkipLog(report telemetry.Reporter, incidents *incidentLog) *skipLog {
	return &skipLog{report: report, incidents: incidents, unwritten: map[skipped.Reason]*skipped.Batch{}}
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
		err := postgres.ConfirmFailure(isRecordRefused, func() error {
			return batch.Write(ctx, db.SQL, db.Table.Kept(postgres.SkippedTable), db.Table.Slot, reason)
		})
		switch {
		case err == nil:
			l.report.Board.AskForSurvey()
		case !isRecordRefused(err):
			return err
		default:
			l.report.Board.Raise(problem.SkipsUnrecorded, "", "error", err)
			l.incidents.add(provenance.UnrecordedSkips, string(reason))
		}
		delete(l.unwritten, reason)
	}
	return l.incidents.write(ctx, db)
}

// isRecordRefused reports whether an error is about the table of skips or the record's values, and not about the server.
func isRecordRefused(err error) bool {
	return postgres.IsTableOutOfReach(err) || errclass.Of(err).Is(errclass.RowsRefused|errclass.TypeMismatch)
}

// countUnknownStatuses counts and reports rows with an unknown status value, which a backfill doesn't publish. Commands search only
// the rows with the highest ids, so any others become an incident. Unreadable tables are ignored here, and reported elsewhere.
func (l *skipLog) countUnknownStatuses(ctx context.Context, db *endpoints.Database) {
	for _, table := range db.Tables.Usable().All() {
		n, example, _ := skipped.CountUnknownStatuses(ctx, db.SQL, table, true)
		if n == 0 {
			continue
		}
		l.report.Metrics.Skipped[skipped.Status].Add(float64(n))
		l.report.Board.Raise(problem.UnknownStatuses, table.String(), "table", table.String(), "rows", n, "status", example,
			"remedy", skipped.RemedyForStatuses(table))
		if foundByCommands, _, _ := skipped.CountUnknownStatuses(ctx, db.SQL, table, false); foundByCommands < n {
			l.incidents.add(provenance.UnknownStatuses, table.Schema+"."+table.Name)
		}
	}
}
