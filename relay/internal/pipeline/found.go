package pipeline

import (
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/decoding"
	"outbox-relay/sink/window"
)

// foundEvents tells the publisher which events not to send, because an earlier session has already stored them in the stream.
//
// They can be out of order there. Suppose that another client's message took sequence 2, which was meant for event B, so B was
// sent again. The stream then has A at 1, C at 3, D at 4, and B at 5.
//
// That restricts the checkpoint, which names an event and a sequence. The events up to that event must be exactly those that
// the stream has up to that sequence. This holds for (A, 1) and (D, 5). No sequence fits B or C, so the checkpoint must not
// stop at either.
type foundEvents struct {
	// found is the result of comparing the session's first events with the stream's messages at startup.
	found window.Found
	// overtaken is the index of the first event that a later event overtook on the way to the stream, or -1 if all are in order.
	overtaken int
	// passed counts the events that the publisher has looked up in f.found so far. Access it atomically: the sender's goroutine reads it.
	passed int64
	// unmatched holds the stream's messages that matched no event at startup, by id. Their events may still come: after a
	// failover, the slot can deliver the insert of a row that was already published from the table. To avoid sending such a row
	// twice, events that committed before the LSN f.end are looked up here.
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

// hasVersion reports whether it is known which version of the row the message carried. It is known only with
// OUTBOX_FOLLOW=rows, and only if the message was still in the stream at startup.
func (m foundMessage) hasVersion() bool { return m.version != rowversion.Digest{} }

// takeNext reports whether the stream already contains an event, and returns its message if so. Call it once for each event, in
// order. For a row that is published from the table, pass nil as e: its content was already compared with the stream at
// startup.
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

// allowsCheckpointAt reports whether the checkpoint may stop at the event with this index. It must not stop in the middle of
// events that the stream has stored out of order. See foundEvents for an example.
func (f *foundEvents) allowsCheckpointAt(index uint64) bool {
	return f.overtaken < 0 || index < uint64(f.overtaken) || index+1 >= uint64(f.found.Proved)
}
