package relay

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/store/skipped"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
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
	err := s.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error { return db.Store.SkipTo(ctx, after) })
	if err != nil {
		return fmt.Errorf("skip the transaction at %s: %w", e.Position.Commit, err)
	}
	return errclass.ErrMissed
}
