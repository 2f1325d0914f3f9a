package pipeline

import (
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/decoding"
	"outbox-relay/sink/window"
)

// foundEvents tells the publisher which of a session's first events an earlier session has already stored in the stream.
//
// These events can be out of order. Suppose that events 1 to 4 follow the checkpoint, and another client's message took the
// sequence meant for 2. The stream then contains 1, 3 and 4, and 2 is sent again after them.
//
// A checkpoint pairs an event with a sequence. Up to that sequence, the stream must contain exactly that event and all earlier
// ones. So in the example, the checkpoint may be at event 1 or 4, but not at 2 or 3.
type foundEvents struct {
	// found is the result of comparing the session's first events with the stream's messages at startup.
	found window.Found
	// overtaken is the index of the first event that a later event overtook on the way to the stream, or -1 if all are in order.
	overtaken int
	// passed is how many of the events that were compared at startup the publisher has handled. Access it atomically: the
	// sender's goroutine reads it.
	passed int64
	// unmatched holds the stream's messages that matched no event at startup, by id. After a failover, the slot can deliver
	// events that the old primary's relay had published from the table. So events with a commit LSN below f.end are looked up
	// here.
	unmatched map[string]window.Message
	end       pglogrepl.LSN
	columns   event.Columns
}

// allPassed reports whether the publisher has handled all events that were found in the stream. Safe for concurrent use.
func (f *foundEvents) allPassed() bool { return atomic.LoadInt64(&f.passed) >= int64(f.found.Proved) }

// foundMessage is the message that an earlier session has sent for an event.
type foundMessage struct {
	sequence uint64
	version  rowversion.Digest
}

// hasVersion reports whether the message's row version is known. That needs OUTBOX_FOLLOW=rows, and a message that is still in the stream.
func (m foundMessage) hasVersion() bool { return m.version != rowversion.Digest{} }

// takeNext advances to the next event. If the stream already contains that event, it returns the message and true. Otherwise
// the event must be sent. e is nil for a row that is published from the table, since its content was compared at startup.
func (f *foundEvents) takeNext(commit pglogrepl.LSN, id []byte, e *event.Event) (m foundMessage, stored bool) {
	if f.allPassed() {
		if len(f.unmatched) == 0 || commit >= f.end {
			return m, false
		}
		unmatched, found := f.unmatched[string(id)]
		if !found || e != nil && !unmatched.Agrees(decoding.EvidenceOf(e, f.columns, "")) {
			return m, false
		}
		return foundMessage{unmatched.Sequence, unmatched.Version}, true
	}
	m.sequence, stored = f.found.Stored[int(f.passed)]
	m.version = f.found.Versions[int(f.passed)]
	atomic.AddInt64(&f.passed, 1)
	return m, stored
}

// allowsCheckpointAt reports whether a checkpoint can be at the event with this index, given the order in which
// earlier sessions stored the events.
func (f *foundEvents) allowsCheckpointAt(index uint64) bool {
	return f.overtaken < 0 || index < uint64(f.overtaken) || index+1 >= uint64(f.found.Proved)
}
