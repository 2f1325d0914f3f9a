package pipeline

import (
	"sync"
	"time"

	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox"
)

// sentRows remembers the rows that were sent lately, and among them all that aren't recorded yet. The table doesn't show these:
// such a row is still pending, or was deleted by the relay. Safe for concurrent use.
type sentRows struct {
	mu           sync.Mutex
	newer, older map[string]sentRow // two generations, by id
	olderEnd     uint64             // one past the highest index in older
}

// sentRow is the latest message of a row.
type sentRow struct {
	index      uint64 // in the tracker
	digest     rowversion.Digest
	readAt     time.Time        // by Postgres's clock; zero: an earlier session has sent it
	read       *outbox.Snapshot // that the reading saw; nil: it isn't known
	isRejected bool             // the stream hasn't stored it
}

// sentGeneration is how many rows are remembered at least.
const sentGeneration = 8192

// add remembers a row. recorded is how many events of the tracker are recorded.
func (s *sentRows) add(id string, row sentRow, recorded uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newer == nil || len(s.newer) >= sentGeneration && s.olderEnd <= recorded {
		s.older = s.newer
		s.newer = make(map[string]sentRow, len(s.newer))
		s.olderEnd = row.index
	}
	s.newer[id] = row
}

func (s *sentRows) find(id string) (sentRow, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	row, found := s.newer[id]
	if !found {
		row, found = s.older[id]
	}
	return row, found
}

// hasSince reports whether the row was sent with this index or a later one.
func (s *sentRows) hasSince(id string, index uint64) bool {
	row, found := s.find(id)
	return found && row.index >= index
}

// markRejected notes that the stream won't store the message with this index.
func (s *sentRows) markRejected(id string, index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, generation := range []map[string]sentRow{s.newer, s.older} {
		if row, found := generation[id]; found && row.index == index {
			row.isRejected = true
			generation[id] = row
		}
	}
}
