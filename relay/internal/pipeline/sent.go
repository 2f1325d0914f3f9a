package pipeline

import (
	"sync"
	"time"

	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox"
)

// sentRows remembers recently sent rows, so that they aren't sent twice. It always includes those whose outcomes aren't
// recorded yet, which still look pending in the table. Safe for concurrent use.
type sentRows struct {
	mu sync.Mutex
	// newer and older map ids to rows. When newer is full, it replaces older.
	newer, older map[string]sentRow
	// olderEnd is one more than the highest tracker index in older.
	olderEnd uint64
}

// sentRow describes the last message that was sent for a row.
type sentRow struct {
	// index is the event's index in the tracker.
	index  uint64
	digest rowversion.Digest
	// readAt is when the row was read, by Postgres's clock. It is zero if an earlier session sent the row.
	readAt time.Time
	// read is the snapshot in which the row was read, or nil if that is unknown.
	read *outbox.Snapshot
	// isRejected is true if the event was parked instead of stored.
	isRejected bool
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
