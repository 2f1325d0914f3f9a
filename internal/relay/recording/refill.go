package recording

import (
	"context"
	"math"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/relay/endpoints"
)

// LostList is the list of messages that a refill sends again. It implements pipeline.LostList on the recorder's connection, and
// its methods are documented there.
type LostList struct{ recorder *Recorder }

// NewLostList returns the list of lost messages for the recorder's slot.
func NewLostList(r *Recorder) LostList { return LostList{r} }

// ListLost returns the page of messages that is sent next.
func (l LostList) ListLost(ctx context.Context) ([]record.LostMessage, error) {
	return query(ctx, l.recorder, func(ctx context.Context, db *endpoints.Database) ([]record.LostMessage, error) {
		return db.Store.ListLost(ctx, record.RefillPage)
	})
}

// ListNeighbours returns a page of the messages whose rows may fill a sequence.
func (l LostList) ListNeighbours(ctx context.Context, offset int) ([]record.Message, error) {
	return query(ctx, l.recorder, func(ctx context.Context, db *endpoints.Database) ([]record.Message, error) {
		stored, err := db.Store.ListRecent(ctx, math.MaxInt64, record.RefillPage)
		if err != nil || offset < len(stored) {
			return stored[min(offset, len(stored)):], err
		}
		return db.Store.ListAllLost(ctx, offset-len(stored), record.RefillPage)
	})
}

// NoteGivenUp records that a lost event can't be sent again.
func (l LostList) NoteGivenUp(ctx context.Context, name string) error {
	return l.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		return l.recorder.incidents.store(ctx, db, provenance.LostEvents, []string{name})
	})
}

// ReplaceWithHole makes later sessions only fill the sequence of a lost message.
func (l LostList) ReplaceWithHole(ctx context.Context, lost record.LostMessage) error {
	return l.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.ReplaceWithHole(ctx, lost) })
}

// AbandonFrom gives up the refill from a sequence on.
func (l LostList) AbandonFrom(ctx context.Context, sequence uint64) error {
	return l.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.AbandonRefill(ctx, sequence) })
}

// EndRefill records that no message waits any more.
func (l LostList) EndRefill(ctx context.Context) error {
	return l.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.EndRefill(ctx) })
}
