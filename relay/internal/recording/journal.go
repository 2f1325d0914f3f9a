package recording

import (
	"context"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/skipped"
	"outbox-relay/relay/internal/endpoints"
)

// The methods in this file implement pipeline.Journal and pipeline.StreamJournal, where they are documented.

// Skip queues the record of a skipped row or message. It is written before the checkpoint passes its position.
func (r *Recorder) Skip(s skipped.Skip) { r.skips.add(s) }

// AnswerMark makes the recorder advance the checkpoint to end at once, because a command is waiting. It also retries outcomes
// that Postgres has refused.
func (r *Recorder) AnswerMark(end pglogrepl.LSN) {
	r.rows.retryAsked.Store(true)
	r.mark.Store(uint64(end))
	r.Hurry()
}

// BeginBatch records a batch of rows from the table.
func (r *Recorder) BeginBatch(ctx context.Context, b record.TableBatch) error {
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		r.batch = b
		return db.Store.Announce(ctx, b)
	})
}

// ResumeBatch continues a batch that an earlier session has recorded.
func (r *Recorder) ResumeBatch(ctx context.Context, b record.TableBatch) error {
	return r.Do(ctx, func(context.Context, *endpoints.Database) error {
		r.batch = b
		return nil
	})
}

// NoteForeign records that the stream has foreign messages.
func (r *Recorder) NoteForeign(ctx context.Context) error {
	r.foreignUntil.Store(0)
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.NoteForeign(ctx) })
}

// NotePublisher records that another client published after our event at the given sequence. hasReturned is true if that also
// happened after an earlier event.
func (r *Recorder) NotePublisher(ctx context.Context, after uint64) (hasReturned bool, _ error) {
	return query(ctx, r, func(ctx context.Context, db *endpoints.Database) (bool, error) {
		facts, err := provenance.Read(ctx, db.SQL, db.Table)
		if err != nil {
			return false, err
		}
		err = facts.NotePublisher(ctx, after, after)
		return facts.HasRegularPublisher(), err
	})
}

// ForgetForeignAt clears the record of NoteForeign once the checkpoint has reached a sequence.
func (r *Recorder) ForgetForeignAt(sequence uint64) { r.foreignUntil.Store(sequence) }

// NoteOthers records the subject on which others publish to the stream.
func (r *Recorder) NoteOthers(ctx context.Context, subject string) error {
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.NoteOthers(ctx, subject) })
}

// WhileClaimed runs read, and then checks that the session still has the checkpoint.
func (r *Recorder) WhileClaimed(ctx context.Context, read func(context.Context) error) error {
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		if err := read(ctx); err != nil {
			return err
		}
		return db.Store.Claimed(ctx)
	})
}
