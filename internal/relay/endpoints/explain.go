package endpoints

import (
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"

	"outbox-relay/decoder"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/errclass"
)

// UnreadableSlot is the error for a slot that always fails at the same event, although Postgres considers the slot valid. It
// wraps errclass.ErrSlotLost.
//
// The relay passes this error on to its next session, because pg_replication_slots doesn't show the problem.
type UnreadableSlot struct {
	// confirmed is the confirmed LSN of the unreadable slot. If the slot is recreated, its LSN will differ.
	confirmed pglogrepl.LSN
	// Why explains why the slot can't be read, for the log and for recovery.Slot.Lost.
	Why string
}

func (u *UnreadableSlot) Error() string { return fmt.Sprintf("%s: %s", errclass.ErrSlotLost, u.Why) }

func (u *UnreadableSlot) Unwrap() error { return errclass.ErrSlotLost }

// IsSameSlot reports whether a slot with this confirmed LSN is still the unreadable one. It isn't if another relay
// has recreated the slot meanwhile. u may be nil.
func (u *UnreadableSlot) IsSameSlot(confirmed pglogrepl.LSN) bool {
	return u != nil && u.confirmed == confirmed
}

// ExplainReading handles errors that make the slot unreadable for good. For example, Postgres can never decode an insert that
// was made while the publication was missing.
//
// If the events can be published from the table instead, the result is an *UnreadableSlot, and the next session recreates the
// slot. Otherwise the result is a fatal error with a remedy.
//
// Pass the confirmed LSN that the slot had when reading began.
func (c *Conns) ExplainReading(err error, confirmed pglogrepl.LSN) error {
	what := ""
	before := ""
	switch {
	case IsPermanent(err, errclass.NoPublication):
		what = "events that were committed while the publication was missing can't be read from the slot"
		before = "create it with `outbox-relay migrate` as the table's owner, then"
	case IsPermanent(err, errclass.Unsendable):
		what = "Postgres can't send a row that was inserted after this LSN, so this row and everything after it can't be read from the slot (dropping it loses its events of outbox_emit)"
		before = "set the status of delivered rows to 'published', and that of the row for which SELECT fails to 'failed'; then"
	case errors.Is(err, decoder.ErrNoID):
		return c.Outbox().RestartFault(fmt.Sprintf("events of table %s came without an id: %s; they are in the table with status 'pending'", c.DB.Table, err),
			"restore the column's name, then, ", err)
	default:
		return err
	}
	if reason := c.Outbox().Unmarked(); reason != "" {
		return c.Outbox().RestartFault(fmt.Sprintf("%s: %s; they are in the table with status 'pending', and %s", err, what, reason), before+", ", err)
	}
	return &UnreadableSlot{confirmed: confirmed, Why: fmt.Sprintf("%s: %s", err, what)}
}

// AfterUnsendable returns the LSN just past a transaction that the walsender can't send. The caller can resume reading there,
// and must publish the skipped rows from the table. Source: DecodeTXNNeedSkip in src/backend/replication/logical/decode.c.
//
// It returns 0 unless err is a PermanentFailure with that cause. It also returns 0 if the settings rule out
// publishing from the table, as OUTBOX_BACKFILL=false does.
func (c *Conns) AfterUnsendable(err error) pglogrepl.LSN {
	failure, isPermanent := errors.AsType[*PermanentFailure](err)
	if !isPermanent || !errclass.Of(err).Is(errclass.Unsendable) || c.Outbox().Unmarked() != "" {
		return 0
	}
	return failure.Place.Position.Commit + 1
}

// ExplainWalsender adds a remedy to a failure of the walsender. An update of Postgres comes first, since it loses nothing.
func (s Server) ExplainWalsender(err error) error {
	class := errclass.Of(err)
	if !class.Is(errclass.WalsenderFailed) || class.Is(errclass.NoPublication) {
		return err
	}
	remedy := "if this lasts, update Postgres to its newest minor version, and see its log"
	if bugs := postgres.FindDecodingBugs(s.Version); bugs != nil {
		remedy = bugs.Remedy + ", since " + bugs.What
	}
	return &fault.Error{What: fault.Text(err), Cause: err, Remedy: remedy + ". Keep the slot, which has the events: see docs/rare-faults.md#an-unreadable-slot"}
}
