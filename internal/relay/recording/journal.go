package recording

import (
	"context"
	"errors"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/relay/endpoints"
)

// The methods in this file implement pipeline.Journal and pipeline.StreamJournal, where they are documented.

// Skip queues the record of a skipped row or message. The record is written before the checkpoint passes s.Position.
func (r *Recorder) Skip(s skipped.Skip) { r.skips.add(s) }

// AnswerCatchUp responds to the catch-up request of a command such as `outbox-relay wait`. It
// makes the recorder advance the checkpoint to the given LSN at once, and retry any row updates that Postgres has refused.
func (r *Recorder) AnswerCatchUp(end pglogrepl.LSN) {
	r.rows.retryAsked.Store(true)
	r.rounds.catchUpTo.Store(uint64(end))
	r.Hurry()
}

// BeginBatch records in Postgres which rows are about to be published from the table, so that the batch can resume after a crash.
func (r *Recorder) BeginBatch(ctx context.Context, b record.TableBatch) error {
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		r.rounds.batch = b
		return db.Store.Announce(ctx, b)
	})
}

// ResumeBatch makes b the current batch of rows from the table. It writes nothing, since an earlier session has recorded the batch.
func (r *Recorder) ResumeBatch(ctx context.Context, b record.TableBatch) error {
	return r.Do(ctx, func(context.Context, *endpoints.Database) error {
		r.rounds.batch = b
		return nil
	})
}

// NoteForeign sets a flag in the checkpoint which says that the stream contains another publisher's messages.
func (r *Recorder) NoteForeign(ctx context.Context) error {
	r.rounds.foreignUntil.Store(0)
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.NoteForeign(ctx) })
}

// NotePublisher records that another client has published to the stream. The argument "after" is the sequence of the relay's
// last stored event. hasReturned is true if other clients have published at least twice, with an event of the relay in between.
func (r *Recorder) NotePublisher(ctx context.Context, after uint64) (hasReturned bool, _ error) {
	return query(ctx, r, func(ctx context.Context, db *endpoints.Database) (bool, error) {
		facts, err := readFacts(ctx, db)
		if err != nil {
			return false, err
		}
		err = facts.NotePublisher(ctx, after, after)
		return facts.HasRegularPublisher(), err
	})
}

// ForgetForeignAt schedules the removal of the flag that NoteForeign sets. The flag is removed when the checkpoint reaches the
// given stream sequence.
func (r *Recorder) ForgetForeignAt(sequence uint64) { r.rounds.foreignUntil.Store(sequence) }

// NoteOthers records in the checkpoint a subject on which other clients publish to the stream.
func (r *Recorder) NoteOthers(ctx context.Context, subject string) error {
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.NoteOthers(ctx, subject) })
}

// WhileClaimed calls the read function, and then checks that this session still owns the checkpoint.
func (r *Recorder) WhileClaimed(ctx context.Context, read func(context.Context) error) error {
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		if err := read(ctx); err != nil {
			return err
		}
		return db.Store.Claimed(ctx)
	})
}

// UseFacts calls the function with the checkpoint's facts, for audit.Config.
func (r *Recorder) UseFacts(ctx context.Context, use func(context.Context, *provenance.Record) error) error {
	return r.runForAudit(ctx, func(ctx context.Context, db *endpoints.Database) error {
		facts, err := readFacts(ctx, db)
		if err != nil {
			return err
		}
		return use(ctx, facts)
	})
}

// UseStore calls the function with the checkpoint's store, for audit.Config. If somebody has deleted the checkpoint, the error is
// that of readFacts.
func (r *Recorder) UseStore(ctx context.Context, use func(context.Context, *checkpoint.Store) error) error {
	return r.runForAudit(ctx, func(ctx context.Context, db *endpoints.Database) error {
		err := use(ctx, db.Store)
		if errors.Is(err, checkpoint.ErrNone) {
			return checkpoint.ErrSuperseded
		}
		return err
	})
}

// runForAudit tries again after any error that doesn't end the session, since new messages erase a finding's evidence.
func (r *Recorder) runForAudit(ctx context.Context, step func(context.Context, *endpoints.Database) error) error {
	return wait.Until(ctx, checkEvery, func() (bool, error) {
		isDone := false
		err := r.Maintain(ctx, "audit", func(ctx context.Context, db *endpoints.Database) error {
			err := step(ctx, db)
			isDone = err == nil
			return err
		})
		return err == nil && isDone, err
	})
}

// readFacts reads the column "facts" of the checkpoint. If somebody has deleted the checkpoint, it returns
// checkpoint.ErrSuperseded, which restarts the session. The new session finds the checkpoint missing, and tells the operator
// what to do.
func readFacts(ctx context.Context, db *endpoints.Database) (*provenance.Record, error) {
	facts, err := provenance.Read(ctx, db.SQL, db.Table)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, checkpoint.ErrSuperseded
	}
	return facts, err
}
