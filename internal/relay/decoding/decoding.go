// Package decoding decides which messages of the slot are events.
//
// Package pipeline uses it to publish events. Package startup uses it after a crash, to pair the same events with the stream's
// messages. If the two used different rules, events would be paired with the wrong messages.
package decoding

import (
	"fmt"
	"runtime/debug"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/sink/window"
)

// Decode decodes a replication message and checks its LSNs. start is the WAL position in the message's header.
func Decode(d *decoder.Decoder, start pglogrepl.LSN, data []byte) (decoder.Kind, error) {
	kind, err := d.Decode(data)
	return Check(d, start, kind, err)
}

// Check validates the LSNs of a decoded message, so that a corrupted LSN can't become the checkpoint. For a Commit, the WAL
// position in the header (start) must equal the end of the transaction.
func Check(d *decoder.Decoder, start pglogrepl.LSN, kind decoder.Kind, err error) (decoder.Kind, error) {
	if err == nil && kind == decoder.Commit && d.End != start {
		err = fmt.Errorf("%w: Commit says that its transaction ends at %s", decoder.ErrMalformed, d.End)
	}
	// WAL records are aligned (MAXIMUM_ALIGNOF), so a valid commit LSN is a multiple of 4. This check can't wait for the Commit
	// message: by then, a corrupted LSN could be in the checkpoint.
	if at := d.Event.Position.Commit; err == nil && kind == decoder.Insert && at%4 != 0 {
		err = fmt.Errorf("%w: Insert: its transaction commits at %s, where no WAL record can begin", decoder.ErrMalformed, at)
	}
	if err != nil {
		return kind, fmt.Errorf("decode the message at %s: %w", start, err)
	}
	return kind, nil
}

// IsPending reports whether an inserted row is still to be published. A row without a status counts as pending. The status can
// be missing because its column was renamed after the insert.
func IsPending(e *event.Event) bool { return e.Status == nil || string(e.Status) == "pending" }

// IsDue reports whether an event may be published at the given time.
func IsDue(e *event.Event, at time.Time) bool {
	return !pgtime.IsAfter(e.DueAt, at.Add(pgtime.DueMargin))
}

// IsEvent reports whether an insert is to be published from the slot. The answer depends only on WAL, so it is the same after a crash.
//
// It is false for a row that is scheduled for later. A periodic query finds such rows when they become due.
func IsEvent(e *event.Event) bool { return IsPending(e) && IsDue(e, e.Commit) }

// EvidenceOf returns the properties by which an event's message can be recognized in the stream. With OUTBOX_FOLLOW=rows, the
// payload is not among them, since the row may have changed between its insert and the publish.
func EvidenceOf(e *event.Event, columns event.Columns, origin string) window.Evidence {
	if columns.FollowsRows && !e.Emitted {
		return window.Evidence{Commit: e.Position.Commit, Origin: origin}
	}
	return window.EvidenceOf(e, origin)
}

// CollectGarbageFor frees memory before a very large allocation. Otherwise garbage can fill GOMEMLIMIT, and the allocation on
// top of it can exceed the container's limit.
func CollectGarbageFor(size int) {
	if size > 8<<20 {
		debug.FreeOSMemory()
	}
}
