package recording

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/sink/window"
)

// otherMarks detects that another program is marking rows as published. An example is an old poller that is still running.
type otherMarks struct {
	report telemetry.Reporter
	// ownUntil is the LSN below which a row that is already marked as published raises no alarm. The relay itself may have
	// marked such a row before a crash.
	ownUntil pglogrepl.LSN
	// unnoted is true if another program has marked rows as published, and NoteOtherMarks hasn't recorded that yet.
	unnoted atomic.Bool
}

// noteMarksEvery limits how often NoteOtherMarks writes to Postgres.
const noteMarksEvery = 10 * time.Second

func newOtherMarks(report telemetry.Reporter, earlier window.InTransit) *otherMarks {
	if earlier.Events == 0 {
		return &otherMarks{report: report}
	}
	return &otherMarks{report: report, ownUntil: earlier.End}
}

// countNew reports a problem if another program has marked rows as published. It looks at the rows of the latest checkpoint
// write. The argument "since" is the checkpoint's position before that write.
func (m *otherMarks) countNew(db *endpoints.Database, since event.Position) {
	rows := db.Store.TakeMarkedByOthers()
	if rows == 0 || since.Commit < m.ownUntil {
		return
	}
	m.report.Metrics.MarkedByOthers.Add(float64(rows))
	m.report.Board.Raise(problem.OtherMarks, "", "rows", rows)
	m.unnoted.Store(true)
}

// NoteOtherMarks is a periodic job. If another program has marked rows as published, it records that in the checkpoint, so that
// the operator's commands can report it.
func (r *Recorder) NoteOtherMarks(ctx context.Context) (time.Duration, error) {
	if !r.marks.unnoted.Swap(false) {
		return checkEvery, nil
	}
	return noteMarksEvery, r.Maintain(ctx, "marks", func(ctx context.Context, db *endpoints.Database) error { return db.Store.NoteMarkedByOthers(ctx) })
}

// withRowIDs returns a copy of the items with each message id replaced by the plain row id. It strips the suffix that makes
// message ids unique to the given run, such as one replay.
func withRowIDs(items []tracker.Item, run string) []tracker.Item {
	rows := make([]tracker.Item, len(items))
	suffix := []byte(event.MessageID("", run))
	for i, item := range items {
		item.ID = bytes.TrimSuffix(item.ID, suffix)
		rows[i] = item
	}
	return rows
}
