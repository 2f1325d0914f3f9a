package recording

import (
	"context"
	"slices"
	"sync"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/route"
)

// streamNames collects the names of the streams that have acknowledged events. It is used with OUTBOX_STREAM_MODE=any. The
// names are saved with the checkpoint, so that CLI commands can look up which streams the relay uses. Safe for concurrent use.
type streamNames struct {
	mu sync.Mutex
	// names and mappings list the streams and the NATS subject mappings that this session has seen. Entries are only appended.
	names    []string
	mappings []route.Mapping
	// recorded is len(names) + len(mappings) at the last write to Postgres. Only the recorder's goroutine uses it.
	recorded int
}

// NoteStream remembers that the named stream has acknowledged an event. The name is written to Postgres before that event is recorded.
func (r *Recorder) NoteStream(name string) {
	s := &r.streams
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.names, name) {
		s.names = append(s.names, name)
	}
}

// NoteMapping remembers which stream receives a subject's messages through a NATS subject mapping. The recorder writes this to
// Postgres at its next run.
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
	facts, err := readFacts(ctx, db)
	if err == nil {
		err = facts.NoteStreams(ctx, names, mappings)
	}
	if err == nil {
		s.recorded = len(names) + len(mappings)
		// Trigger the health checks. As a side effect, they save each new stream's subjects in Postgres.
		board.AskForSurvey()
	}
	return err
}
