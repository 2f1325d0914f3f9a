package pipeline

import (
	"sync"
	"time"

	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox"
)

// sentRows remembers recently sent rows, so that they aren't sent twice. It never forgets a row before its event is recorded in
// Postgres, since until then the row still looks pending. Safe for concurrent use.
type sentRows struct {
	mu sync.Mutex
	// newer and older are two generations of sent rows, by id. When s.newer is full, it replaces s.older.
	newer, older map[string]sentRow
	// olderEnd is an upper bound for the event indexes in s.older. That map must be kept until all events below this index are
	// recorded in Postgres.
	olderEnd uint64
}

// sentRow describes the last message that was sent for a row.
type sentRow struct {
	// index is the event's running number in this session, which the checkpoint.Tracker assigns.
	index  uint64
	digest rowversion.Digest
	// readAt is when the row was read, by Postgres's clock. It is zero if an earlier session sent the row.
	readAt time.Time
	// read is the snapshot in which the row was read, or nil if that is unknown.
	read *outbox.Snapshot
	// isRejected is true if the event was parked instead of stored.
	isRejected bool
}

// sentGeneration is the minimum number of recent rows that sentRows remembers.
const sentGeneration = 8192

// add remembers that a row was sent. The argument "recorded" is the number of this session's events that the checkpoint covers.
// Only the rows of those events can be evicted to make room.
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

// hasSince reports whether the row was sent as the event with the given index, or as a later event.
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
