package pipeline

import (
	"sync/atomic"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/decoding"
	"outbox-relay/sink/window"
)

// foundEvents are the first events of a session, which the stream may already have.
//
// An example: events 1 to 4 follow the checkpoint, and the stream has 1, 3 and 4. Another client's message
// took the place of 2, and 3 and 4 then overtook it. All four are proved to have been sent, and 1, 3 and 4
// are stored; 2 is sent again, after them. The checkpoint can be at 1 or at 4, but not at 2 or 3: it says
// that everything up to a position, and nothing after it, is stored up to a sequence.
type foundEvents struct {
	found     window.Found // the result of matching them with the stream
	overtaken int          // the place of the first one that a later one overtook; -1: none was
	passed    int64        // how many of them the publisher already got; the chain's goroutine reads it, too, so atomically
	// unmatched has the messages that belong to none of them, by id. A standby can lack the relay's latest
	// progress: after a failover the slot can deliver events, committed before end, that had come from the table.
	unmatched map[string]window.Message
	end       pglogrepl.LSN
	columns   event.Columns
}

// allPassed reports whether no more events are known to be in the stream. Safe for concurrent use.
func (f *foundEvents) allPassed() bool { return atomic.LoadInt64(&f.passed) >= int64(f.found.Proved) }

// foundMessage is the message that an earlier session has sent for an event.
type foundMessage struct {
	sequence uint64
	version  rowversion.Digest
}

// hasVersion is false if the message is gone, or the relay follows inserts.
func (m foundMessage) hasVersion() bool { return m.version != rowversion.Digest{} }

// takeNext advances to the next event, and returns its message if the stream has one. Otherwise the event
// must be sent: it is not in the stream, or later events overtook it there. e is nil for a row of the
// table, which the start has compared already.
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
