package relay

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
)

// skipUnsendable publishes and records everything that was read, and moves the slot to after. So the slot keeps all later events,
// including those without a row. It returns errclass.ErrMissed then: the next session publishes the transaction's other rows from the table.
func (s *session) skipUnsendable(ctx context.Context, after pglogrepl.LSN, cause error) error {
	if err := s.pipeline.Finish(); err != nil {
		return err
	}
	s.recorder.Skip(skipped.Skip{Reason: skipped.Unsendable, Position: event.Position{Commit: s.decoder.Event.Position.Commit}})
	if err := s.recorder.Flush(ctx, s.pipeline.HasPassedFound()); err != nil {
		return err
	}
	e := &s.decoder.Event
	s.report.Log.Error("the rest of a transaction can't be read from the slot: publishing its rows from the table", "error", cause,
		"commit_lsn", e.Position.Commit.String(), "xid", e.XID, "loss", "its remaining events are lost if they have no row")
	if err := s.moveSlot(ctx, after); err != nil {
		return fmt.Errorf("skip the transaction at %s: %w", e.Position.Commit, err)
	}
	return errclass.ErrMissed
}

// releaseLimit is how long Postgres may take to release the slot of a closed connection. After that, another relay probably has it.
const releaseLimit = 5 * time.Second

// moveSlot releases the slot, and advances it. The walsender may still be running, since the reader stops at a permanent failure
// without waiting for the error.
func (s *session) moveSlot(ctx context.Context, to pglogrepl.LSN) error {
	s.conns.Walsender.Close()
	began := time.Now()
	return wait.Until(ctx, 50*time.Millisecond, func() (bool, error) {
		err := s.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.SkipTo(ctx, to) })
		if postgres.HasCode(err, pgerrcode.ObjectInUse) && time.Since(began) < releaseLimit {
			return false, nil
		}
		return true, err
	})
}
