package relay

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"

	"outbox-relay/decoder"
	"outbox-relay/internal/skipped"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/replication"
)

// afterUnsendable returns the LSN at which reading can continue if err says that Postgres can't send the rest of the decoder's open
// transaction. It is 0 for other errors, and if the rows of that transaction can't be published from the table instead.
//
// Postgres skips the transactions whose commit record begins before that LSN. Source: DecodeTXNNeedSkip in
// src/backend/replication/logical/decode.c.
func (e *ends) afterUnsendable(err error, d *decoder.Decoder) pglogrepl.LSN {
	if !isUnsendable(err) || !d.InTransaction() || e.outbox().Unmarked() != "" {
		return 0
	}
	return d.Event.Position.Commit + 1
}

// isUnsendable reports whether the walsender has failed at a value, as it will each time.
func isUnsendable(err error) bool {
	return errors.Is(err, replication.ErrWalsender) && outbox.Unprintable(err)
}

// skipUnsendable publishes and records everything that was read, and moves the slot to after. So the slot keeps all later events,
// including those without a row. It returns errMissed then: the next session publishes the transaction's other rows from the table.
func (s *session) skipUnsendable(ctx context.Context, after pglogrepl.LSN, cause error) error {
	if err := s.reader.release(false); err != nil {
		return err
	}
	if err := s.publisher.drain(); err != nil {
		return err
	}
	s.recorder.skips.add(skipped.Skip{Reason: skipped.Unsendable, Position: event.Position{Commit: s.reader.decoder.Event.Position.Commit}})
	if err := s.recorder.flush(ctx, s.publisher.found.done()); err != nil {
		return err
	}
	e := &s.reader.decoder.Event
	s.ends.report.log.Error("the rest of a transaction can't be read from the slot: publishing its rows from the table", "error", cause,
		"commit_lsn", e.Position.Commit.String(), "xid", e.XID, "loss", "its remaining events are lost if they have no row")
	err := s.recorder.do(ctx, func(ctx context.Context, db *database) error { return db.store.SkipTo(ctx, after) })
	if err != nil {
		return fmt.Errorf("skip the transaction at %s: %w", e.Position.Commit, err)
	}
	return errMissed
}
