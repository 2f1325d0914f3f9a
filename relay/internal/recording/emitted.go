package recording

import (
	"context"
	"slices"

	"outbox-relay/checkpoint/tracker"
)

// noteEmitted records, once per session, that the application uses outbox_emit. Such events exist only in WAL, so a later start
// knows that losing the slot may have lost events.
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
