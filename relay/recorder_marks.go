package relay

import (
	"bytes"
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/outbox/event"
)

// otherMarks reports rows that somebody else has marked before the relay, as a poller that still runs does.
type otherMarks struct {
	report reports
	// ownUntil is the LSN before which the relay itself may have marked rows: after an unclean stop, the slot can
	// deliver their events again.
	ownUntil pglogrepl.LSN
	noted    time.Time // when the checkpoint last got a note of it
}

// noteMarksEvery is the least time between two such notes.
const noteMarksEvery = 10 * time.Second

func newOtherMarks(report reports, from start) otherMarks {
	if from.earlier.Events == 0 {
		return otherMarks{report: report}
	}
	return otherMarks{report: report, ownUntil: from.earlier.End}
}

// check reports the rows that the store has found since the checkpoint was at this position.
func (m *otherMarks) check(ctx context.Context, db *database, since event.Position) error {
	rows := db.store.TakeMarkedByOthers()
	if rows == 0 || since.Commit < m.ownUntil {
		return nil
	}
	m.report.metrics.markedByOthers.Add(float64(rows))
	m.report.causes.marked.Again("somebody else marks rows that the relay publishes", "rows", rows, "remedy", "stop the poller that still reads the table: consumers may get these events twice")
	m.report.causes.marked.Lapse("no more rows marked by somebody else")
	if time.Since(m.noted) < noteMarksEvery {
		return nil
	}
	m.noted = time.Now()
	return db.store.NoteMarkedByOthers(ctx)
}

// withRowIDs returns the items of a replay with the ids of their rows, in place of those of their messages.
func withRowIDs(items []tracker.Item, run string) []tracker.Item {
	rows, suffix := make([]tracker.Item, len(items)), []byte(event.MessageID("", run))
	for i, item := range items {
		item.ID = bytes.TrimSuffix(item.ID, suffix)
		rows[i] = item
	}
	return rows
}
