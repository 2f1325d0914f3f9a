package recording

import (
	"context"
	"slices"
	"sync"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/relay/internal/endpoints"
)

// streamNames collects the streams that have acknowledged events, with OUTBOX_STREAM_MODE=any. They are stored with the
// checkpoint, so that commands know which streams to check even when no row is left. Safe for concurrent use.
type streamNames struct {
	mu sync.Mutex
	// names and mappings have what this session has seen. Entries are only appended.
	names    []string
	mappings []route.Mapping
	// recorded is how many names and mappings together are stored in Postgres. Only the recorder uses it.
	recorded int
}

// NoteStream adds a stream, which is recorded before the outcome of its event.
func (r *Recorder) NoteStream(name string) {
	s := &r.streams
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.names, name) {
		s.names = append(s.names, name)
	}
}

// NoteMapping adds a subject mapping and its stream. The next round stores them, even if the event has no outcome yet.
func (r *Recorder) NoteMapping(mapping route.Mapping) {
	r.NoteStream(mapping.Stream)
	s := &r.streams
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mappings) < provenance.MaxMappings && !slices.Contains(s.mappings, mapping) {
		s.mappings = append(s.mappings, mapping)
	}
}

func (s *streamNames) write(ctx context.Context, db *endpoints.Database, board *problem.Board) error {
	s.mu.Lock()
	names := s.names
	mappings := s.mappings
	s.mu.Unlock()
	if len(names)+len(mappings) == s.recorded {
		return nil
	}
	facts, err := provenance.Read(ctx, db.SQL, db.Table)
	if err == nil {
		err = facts.NoteStreams(ctx, names, mappings)
	}
	if err == nil {
		s.recorded = len(names) + len(mappings)
		// The next health check stores the new streams' subjects.
		board.AskForSurvey()
	}
	return err
}
