package recording

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/problem"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/telemetry"
	"outbox-relay/sink/window"
)

// otherMarks reports rows that another program marked as published before the relay could, such as an old poller that is still running.
type otherMarks struct {
	report telemetry.Reporter
	// ownUntil prevents false alarms after a crash. The slot can then repeat events whose rows the relay itself has already
	// marked as published. So below this LSN, a marked row is not blamed on another program.
	ownUntil pglogrepl.LSN
	// unnoted is true if another program has marked rows as published, and NoteOtherMarks hasn't recorded that yet.
	unnoted atomic.Bool
}

// noteMarksEvery is the minimum time between two writes by NoteOtherMarks.
const noteMarksEvery = 10 * time.Second

func newOtherMarks(report telemetry.Reporter, earlier window.InTransit) *otherMarks {
	if earlier.Events == 0 {
		return &otherMarks{report: report}
	}
	return &otherMarks{report: report, ownUntil: earlier.End}
}

// countNew reports a problem if the last checkpoint write found rows that another program had already marked as published. The
// last argument is the checkpoint's position before that write.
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

// withRowIDs returns a copy of the items with each message id replaced by its row's id. The two differ in a replay or sweep,
// which appends its own identifier (the argument "run") to each row id.
func withRowIDs(items []tracker.Item, run string) []tracker.Item {
	rows := make([]tracker.Item, len(items))
	suffix := []byte(event.MessageID("", run))
	for i, item := range items {
		item.ID = bytes.TrimSuffix(item.ID, suffix)
		rows[i] = item
	}
	return rows
}
