package endpoints

import (
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"

	"outbox-relay/decoder"
	"outbox-relay/internal/fault"
	"outbox-relay/relay/internal/errclass"
)

// UnreadableSlot is the error for a slot that Postgres has not invalidated, but that can't be read: the walsender or the
// decoder always fails at one of its events. It wraps errclass.ErrSlotLost. The catalog doesn't show this condition, so the
// relay keeps the error for its next session.
type UnreadableSlot struct {
	// confirmed is the slot's confirmed LSN, which distinguishes it from a recreated slot.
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

// ExplainReading handles errors that make the slot unreadable for good. For example, Postgres can't decode an insert that was
// made while the publication was missing, even if the publication exists now.
//
// If the events can be published from the table instead, it returns an *UnreadableSlot, which makes the next session recreate
// the slot. Otherwise it returns a fatal error with a remedy. The last argument is the slot's confirmed LSN when reading began.
func (c *Conns) ExplainReading(err error, confirmed pglogrepl.LSN) error {
	what := ""
	before := ""
	switch class := errclass.Of(err); {
	case class.Is(errclass.NoPublication):
		what = "events that were committed while the publication was missing can't be read from the slot"
		before = "create it with `outbox-relay migrate`, then"
	case class.Is(errclass.Unsendable) && c.Outbox().Unmarked() == "":
		// The walsender failed outside a transaction, so the operator must move the slot. If it fails inside one, the relay
		// skips that transaction by itself (see AfterUnsendable).
		return &fault.Error{What: fmt.Sprintf("%s: Postgres can't send a change after this LSN, and the slot keeps the events that follow", err), Cause: err,
			Remedy: "move the slot just past the change with pg_replication_slot_advance, and start the relay: the log of Postgres has its LSN"}
	case class.Is(errclass.Unsendable):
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

// AfterUnsendable returns the LSN at which to resume reading in order to skip a transaction that Postgres can't send. That
// transaction's rows must then be published from the table.
//
// It returns 0 if err is another kind of error, if no transaction is being decoded, or if the table doesn't show which rows to
// publish. Source: DecodeTXNNeedSkip in src/backend/replication/logical/decode.c.
func (c *Conns) AfterUnsendable(err error, d *decoder.Decoder) pglogrepl.LSN {
	if !errclass.Of(err).Is(errclass.Unsendable) || !d.InTransaction() || c.Outbox().Unmarked() != "" {
		return 0
	}
	return d.Event.Position.Commit + 1
}
