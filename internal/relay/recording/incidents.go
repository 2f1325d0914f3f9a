package recording

import (
	"context"
	"time"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
)

const (
	// incidentPause is the pause between two writes of one kind. It limits the writes even if the application updates every row.
	incidentPause = 10 * time.Second
	// maxUnwrittenExamples is more than an incident keeps, so that the incident shows that there were more.
	maxUnwrittenExamples = 100
)

// incidentLog is a queue of incidents for the checkpoint's facts, where status finds them from any machine. Only the recorder's
// goroutine uses it.
type incidentLog struct {
	board *problem.Board
	// unwritten has the examples of each kind.
	unwritten map[provenance.GapKind][]string
	writtenAt map[provenance.GapKind]time.Time
}

func newIncidentLog(board *problem.Board) *incidentLog {
	return &incidentLog{board: board, unwritten: map[provenance.GapKind][]string{}, writtenAt: map[provenance.GapKind]time.Time{}}
}

func (l *incidentLog) add(kind provenance.GapKind, example string) {
	if len(l.unwritten[kind]) < maxUnwrittenExamples {
		l.unwritten[kind] = append(l.unwritten[kind], example)
	}
}

// endPauses makes the next call of write store everything.
func (l *incidentLog) endPauses() { clear(l.writtenAt) }

// write stores the queued incidents whose pause is over.
func (l *incidentLog) write(ctx context.Context, db *endpoints.Database) error {
	for kind, examples := range l.unwritten {
		if time.Since(l.writtenAt[kind]) < incidentPause {
			continue
		}
		if err := l.store(ctx, db, kind, examples); err != nil {
			return err
		}
		delete(l.unwritten, kind)
		l.writtenAt[kind] = time.Now()
	}
	return nil
}

// store writes an incident at once, without the queue.
func (l *incidentLog) store(ctx context.Context, db *endpoints.Database, kind provenance.GapKind, examples []string) error {
	facts, err := readFacts(ctx, db)
	if err != nil {
		return err
	}
	isNew, err := facts.NoteIncident(ctx, kind, examples...)
	if isNew && err == nil {
		l.board.AskForSurvey()
	}
	return err
}
