package recording

import (
	"context"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/endpoints"
)

// BacklogList stores the ids of the rows that a backfill must publish, in outbox_relay_backlog. It implements
// pipeline.BacklogList on the recorder's connection.
type BacklogList struct{ recorder *Recorder }

// NewBacklogList returns the list of rows to backfill for the recorder's slot.
func NewBacklogList(r *Recorder) BacklogList { return BacklogList{r} }

// AwaitSnapshot waits until the recorder's connection sees every row that the snapshot sees.
func (l BacklogList) AwaitSnapshot(ctx context.Context, snapshot outbox.Snapshot) error {
	defer l.recorder.shared.beginCommitWait()()
	return wait.Until(ctx, 10*time.Millisecond, func() (bool, error) {
		return query(ctx, l.recorder, func(ctx context.Context, db *endpoints.Database) (bool, error) {
			state, err := db.Table.Now(ctx, db.SQL)
			return err == nil && state.Snapshot.Covers(snapshot), err
		})
	})
}

// Add appends a batch of ids to the list of rows to backfill.
func (l BacklogList) Add(ctx context.Context, part checkpoint.BacklogPart) error {
	return l.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.AddBacklog(ctx, part) })
}

// Complete records that all rows to backfill are listed. The argument "unread" lists the tables that couldn't be read, and need
// a later backfill.
func (l BacklogList) Complete(ctx context.Context, rows int, unread []string) error {
	return l.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		if err := db.Tables.NoteListed(ctx, unread); err != nil {
			return err
		}
		l.recorder.skips.countUnknownStatuses(ctx, db)
		return db.Store.EndBacklog(ctx, rows)
	})
}

// RowsLeft counts the rows that are still to be published.
func (l BacklogList) RowsLeft(ctx context.Context) (int, error) {
	return query(ctx, l.recorder, func(ctx context.Context, db *endpoints.Database) (int, error) {
		rows, _, err := db.Store.BacklogLeft(ctx)
		return rows, err
	})
}

// Next returns the next batch of row ids that the backfill must publish.
func (l BacklogList) Next(ctx context.Context) (checkpoint.BacklogPart, error) {
	return query(ctx, l.recorder, func(ctx context.Context, db *endpoints.Database) (checkpoint.BacklogPart, error) {
		return db.Store.NextBacklog(ctx)
	})
}

// Finish records that the backfill is finished, and deletes its list of row ids.
func (l BacklogList) Finish(ctx context.Context) error {
	return l.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.Backfilled(ctx) })
}
