package provenance

import (
	"context"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
)

// ConsumerWatch has the consumers that are beyond the stream's end while the relay resends the lost events. They miss nothing if each
// event gets its original sequence, so they aren't reported yet. The record lets the next session decide after a crash.
type ConsumerWatch struct {
	Consumers []ConsumerAhead `json:"consumers,omitempty"`
	// Until is the sequence that the resent events must reach. It is 0 if no consumer waits for that.
	Until   uint64  `json:"until,omitempty"`
	Earlier Sending `json:"earlier,omitzero"`
}

// Sending says which events the sessions before a loss have sent, or may have sent.
type Sending struct {
	// RecordedSequence and RecordedPosition are those of their last checkpoint.
	RecordedSequence uint64         `json:"recorded_sequence"`
	RecordedPosition event.Position `json:"recorded_position"`
	// End is the end of WAL after these sessions. They have sent no event that commits there or later.
	End pglogrepl.LSN `json:"end"`
}

// MayBeOriginalSequence reports whether these sessions can have stored the event of that position at that sequence.
func (s Sending) MayBeOriginalSequence(sequence uint64, at event.Position) bool {
	if sequence <= s.RecordedSequence {
		return at.Compare(s.RecordedPosition) <= 0
	}
	return at.Commit < s.End
}

// NoteConsumerWatch replaces Facts.ConsumerWatch. The zero value ends it.
func (r *Record) NoteConsumerWatch(ctx context.Context, watch ConsumerWatch) error {
	return r.store(ctx, Facts{ConsumerWatch: &watch})
}
