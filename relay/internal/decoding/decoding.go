// Package decoding has the rules by which both readers of the slot, the start and the pipeline, draw events from it.
// Matching after a crash needs them to draw the same ones.
package decoding

import (
	"fmt"
	"runtime/debug"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/decoder"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/outbox/event"
	"outbox-relay/sink/window"
)

// Decode decodes and checks the message whose walStart is start.
func Decode(d *decoder.Decoder, start pglogrepl.LSN, data []byte) (decoder.Kind, error) {
	kind, err := d.Decode(data)
	return Check(d, start, kind, err)
}

// Check checks the LSNs that will be recorded or confirmed: a number that arrived damaged must not become the checkpoint. A
// Commit's start is the end of its transaction, so the two must be equal.
func Check(d *decoder.Decoder, start pglogrepl.LSN, kind decoder.Kind, err error) (decoder.Kind, error) {
	if err == nil && kind == decoder.Commit && d.End != start {
		err = fmt.Errorf("%w: Commit says that its transaction ends at %s", decoder.ErrMalformed, d.End)
	}
	// A record begins at a multiple of MAXIMUM_ALIGNOF, at least 4. Another LSN would
	// be recorded before the Commit shows that it is wrong.
	if at := d.Event.Position.Commit; err == nil && kind == decoder.Insert && at%4 != 0 {
		err = fmt.Errorf("%w: Insert: its transaction commits at %s, where no WAL record can begin", decoder.ErrMalformed, at)
	}
	if err != nil {
		return kind, fmt.Errorf("decode the message at %s: %w", start, err)
	}
	return kind, nil
}

// IsPending reports whether an inserted row is an event. A row without a status is one, too: the column had
// another name when it was inserted, so that it was not published.
func IsPending(e *event.Event) bool { return e.Status == nil || string(e.Status) == "pending" }

// dueMargin is how early a row may be published. An application that writes its own present time as the due time can have a
// clock that is ahead of Postgres's.
const dueMargin = time.Second

// IsDue reports whether an event is due at a time.
func IsDue(e *event.Event, at time.Time) bool { return !pgtime.IsAfter(e.DueAt, at.Add(dueMargin)) }

// IsEvent reports whether an insert is an event. Only WAL decides that. An insert that isn't due at its commit is left to the sweep.
func IsEvent(e *event.Event) bool { return IsPending(e) && IsDue(e, e.Commit) }

// EvidenceOf returns the evidence of an event of the slot. If the relay follows rows, a message has the content that its row had
// when it was read, so only the position shows whose it is.
func EvidenceOf(e *event.Event, columns event.Columns, origin string) window.Evidence {
	if columns.FollowsRows && !e.Emitted {
		return window.Evidence{Commit: e.Position.Commit, Origin: origin}
	}
	return window.EvidenceOf(e, origin)
}

// CollectGarbageFor makes room for a very large allocation. Go lets garbage grow up to GOMEMLIMIT, and then exceeds that limit by the
// size of the next allocation, which can be more than a container has left.
func CollectGarbageFor(size int) {
	if size > 8<<20 {
		debug.FreeOSMemory()
	}
}
