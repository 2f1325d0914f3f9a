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

// streamNames collects the streams that acknowledge events, if the relay owns none. The commands find them in the checkpoint's facts, also
// when the rows are deleted. Safe for concurrent use.
type streamNames struct {
	mu sync.Mutex
	// names and mappings are those of this session. They only grow.
	names    []string
	mappings []route.Mapping
	// recorded is how many of both the facts have. Only the recorder uses it.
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

// NoteMapping adds a mapping and its stream. The next round records them, even if their event waits.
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
		board.AskForSurvey() // it records their subjects
	}
	return err
}
