package recording

import (
	"context"
	"slices"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/store/provenance"
)

// noteEmitted records once that the outbox has events without a row. A later start then knows that a lost slot has lost events.
func (r *Recorder) noteEmitted(ctx context.Context, items []tracker.Item) error {
	if r.hasNotedEmitted || !slices.ContainsFunc(items, func(item tracker.Item) bool { return item.Emitted }) {
		return nil
	}
	facts, err := provenance.Read(ctx, r.conn.db.SQL, r.conn.db.Table)
	if err == nil {
		err = facts.NoteEmitted(ctx)
	}
	r.hasNotedEmitted = err == nil
	return err
}
