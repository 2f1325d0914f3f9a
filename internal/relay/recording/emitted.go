package recording

import (
	"context"
	"slices"

	"outbox-relay/checkpoint/tracker"
)

// noteEmitted records, once per session, that the application writes events with outbox_emit. Such events have no row, so they
// can't be recovered if the slot is lost. After such a loss, this record tells the relay that events may be missing.
func (r *Recorder) noteEmitted(ctx context.Context, items []tracker.Item) error {
	if r.hasNotedEmitted || !slices.ContainsFunc(items, func(item tracker.Item) bool { return item.Emitted }) {
		return nil
	}
	facts, err := readFacts(ctx, r.conn.db)
	if err == nil {
		err = facts.NoteEmitted(ctx)
	}
	r.hasNotedEmitted = err == nil
	return err
}
