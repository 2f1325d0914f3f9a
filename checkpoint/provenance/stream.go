package provenance

import (
	"context"

	"outbox-relay/checkpoint/record"
	"outbox-relay/sink/route"
)

// NeedsStream reports whether the stream must already exist, because the checkpoint refers to it. It is false for a nil
// checkpoint, and for one that was written with OUTBOX_STREAM_MODE=any.
func NeedsStream(cp *record.Checkpoint) bool {
	return cp != nil && cp.Stream != route.AnyStream && (cp.Phase == record.Streaming || cp.MessageID != "")
}

// NoteTakeover sets Facts.Takeover.
func (r *Record) NoteTakeover(ctx context.Context, systemID string) error {
	return r.store(ctx, Facts{Takeover: &systemID})
}

// IsTakingOver reports whether adopt has begun a takeover for this Postgres cluster, and hasn't finished it.
func (f *Facts) IsTakingOver(systemID string) bool {
	return f.Takeover != nil && *f.Takeover == systemID
}
