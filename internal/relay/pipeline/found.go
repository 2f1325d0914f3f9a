package pipeline

import (
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/relay/decoding"
	"outbox-relay/sink/window"
)

// foundEvents tells the publisher which events not to send, because an earlier session has already stored them in the stream.
//
// The stream can have these events out of order. Suppose that the relay sends A, B, C and D, expecting sequences 1 to 4.
// Another client's message gets sequence 2, so NATS refuses B, and the relay resends it. The stream now has A at 1, C at 3, D
// at 4, and B at 5.
//
// A checkpoint pairs an event with a sequence, and both must cover the same set of events. Here (A, 1) and (D, 5) are valid
// checkpoints, but there is none for B or C.
type foundEvents struct {
	// found is the result of comparing the session's first events with the stream's messages at startup.
	found window.Found
	// overtaken is the index of the first event that the stream has stored after a newer event. It is -1 if all events are in order.
	overtaken int
	// passed counts the events that the publisher has looked up in f.found so far. Access it atomically: the sender's goroutine reads it.
	passed int64
	// lastIndex is the tracker's index of the last event in f.found. It is the largest number until the publisher has got there. The
	// tracker also counts the followers that matching has left out, so its indexes can be higher than those of f.found.
	lastIndex atomic.Uint64
	// unmatched holds the stream's messages that matched no event at startup, by id.
	//
	// The slot can still deliver their events. For example, after a failover it can deliver a row that was already published
	// from the table. To avoid a duplicate, each event with a commit LSN below f.end is looked up here.
	unmatched map[string]window.Message
	end       pglogrepl.LSN
	columns   event.Columns
}

// allPassed reports whether the publisher has handled all events that were found in the stream. Safe for concurrent use.
func (f *foundEvents) allPassed() bool { return atomic.LoadInt64(&f.passed) >= int64(f.found.Proved) }

// foundMessage is the message that an earlier session has sent for an event.
type foundMessage struct {
	sequence uint64
	// version has only a digest.
	version rowversion.Version
}

// hasVersion reports whether the relay has a digest of the row content that the message carried. That requires
// OUTBOX_FOLLOW=rows, and a message that was still in the stream at startup.
func (m foundMessage) hasVersion() bool { return m.version != rowversion.Version{} }

// isNextStored reports whether the start has matched the next event with a message.
func (f *foundEvents) isNextStored() bool {
	_, isStored := f.found.Stored[int(f.passed)]
	return isStored && !f.allPassed()
}

// takeNext reports whether the stream already contains an event, and returns the message if so. Call it once for each event, in order.
//
// If e is nil, the message's content isn't compared. Pass nil for rows that are published from the table, since startup has
// already compared those.
func (f *foundEvents) takeNext(index uint64, commit pglogrepl.LSN, id []byte, e *event.Event) (m foundMessage, stored bool) {
	if f.allPassed() {
		if len(f.unmatched) == 0 || commit >= f.end {
			return m, false
		}
		unmatched, found := f.unmatched[string(id)]
		if !found || e != nil && !unmatched.Agrees(decoding.EvidenceOf(e, f.columns, "")) {
			return m, false
		}
		return foundMessage{unmatched.Sequence, rowversion.Version{Digest: unmatched.Version}}, true
	}
	m.sequence, stored = f.found.Stored[int(f.passed)]
	m.version.Digest = f.found.Versions[int(f.passed)]
	if atomic.AddInt64(&f.passed, 1) == int64(f.found.Proved) {
		f.lastIndex.Store(index)
	}
	return m, stored
}

// allowsCheckpointAt reports whether the event with this index is a valid position for the checkpoint. Positions within a run
// of events that were stored out of order are not valid. See foundEvents for an example.
func (f *foundEvents) allowsCheckpointAt(index uint64) bool {
	return f.overtaken < 0 || index < uint64(f.overtaken) || index >= f.lastIndex.Load()
}
