package provenance

import (
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
)

// NeedsStream reports whether the stream must already exist, because the checkpoint refers to it. It is false for a nil
// checkpoint, and for one that was written with OUTBOX_STREAM_MODE=any.
func NeedsStream(cp *record.Checkpoint) bool {
	return cp != nil && cp.Stream != route.AnyStream && (cp.Phase == record.Streaming || cp.MessageID != "")
}
