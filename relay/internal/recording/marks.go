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

// otherMarks reports rows that somebody else has marked before the relay, as a poller that still runs does.
type otherMarks struct {
	report telemetry.Reporter
	// ownUntil is the LSN before which the relay itself may have marked rows: after an unclean stop, the slot can
	// deliver their events again.
	ownUntil pglogrepl.LSN
	// unnoted is true if such rows were found and NoteOtherMarks hasn't recorded that yet.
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

// countNew reports the rows that the last round found already marked. since is the checkpoint's position before that round.
func (m *otherMarks) countNew(db *endpoints.Database, since event.Position) {
	rows := db.Store.TakeMarkedByOthers()
	if rows == 0 || since.Commit < m.ownUntil {
		return
	}
	m.report.Metrics.MarkedByOthers.Add(float64(rows))
	m.report.Board.Raise(problem.OtherMarks, "", "rows", rows)
	m.unnoted.Store(true)
}

// NoteOtherMarks is the housekeeping step that records in the checkpoint that somebody else marks rows, so that commands can report it.
func (r *Recorder) NoteOtherMarks(ctx context.Context) (time.Duration, error) {
	if !r.marks.unnoted.Swap(false) {
		return checkEvery, nil
	}
	return noteMarksEvery, r.Maintain(ctx, "marks", func(ctx context.Context, db *endpoints.Database) error { return db.Store.NoteMarkedByOthers(ctx) })
}

// withRowIDs returns a copy of the items with their rows' ids. The message ids of a replay or sweep have the run as a suffix,
// which it removes.
func withRowIDs(items []tracker.Item, run string) []tracker.Item {
	rows := make([]tracker.Item, len(items))
	suffix := []byte(event.MessageID("", run))
	for i, item := range items {
		item.ID = bytes.TrimSuffix(item.ID, suffix)
		rows[i] = item
	}
	return rows
}
