package recording

import (
	"context"
	"slices"
	"sync"

	"outbox-relay/internal/store/provenance"
	"outbox-relay/relay/internal/endpoints"
)

// streamNames collects the streams that acknowledge events, if the relay owns none. The commands find them in the checkpoint's facts, also
// when the rows are deleted. Safe for concurrent use.
type streamNames struct {
	mu       sync.Mutex
	names    []string // of this session
	recorded int      // how many of them the facts have; only the recorder uses it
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

func (s *streamNames) write(ctx context.Context, db *endpoints.Database) error {
	s.mu.Lock()
	names := s.names
	s.mu.Unlock()
	if len(names) == s.recorded {
		return nil
	}
	facts, err := provenance.Read(ctx, db.SQL, db.Table)
	if err == nil {
		err = facts.NoteStreams(ctx, names)
	}
	if err == nil {
		s.recorded = len(names)
	}
	return err
}
