package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/decoder"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tableset"
	"outbox-relay/outbox"
	"outbox-relay/replication"
)

// errSlotLost says that nothing more can be read from the slot. The next session recreates it.
var errSlotLost = errors.New("the slot is lost")

// unreadable is an errSlotLost for a slot that Postgres has not invalidated: the events behind its
// confirmed LSN exist, but the walsender or the decoder fails at one of them. The catalog doesn't show
// that, so the supervisor keeps the error for the next session.
type unreadable struct {
	confirmed pglogrepl.LSN // identifies the slot: see is
	why       string        // the reason, for the log and for recovery.Slot.Lost
}

func (u *unreadable) Error() string { return fmt.Sprintf("%s: %s", errSlotLost, u.why) }

func (u *unreadable) Unwrap() error { return errSlotLost }

// is reports whether a slot with this confirmed LSN is still the unreadable one. It isn't if another relay
// has recreated the slot meanwhile. u may be nil.
func (u *unreadable) is(confirmed pglogrepl.LSN) bool { return u != nil && u.confirmed == confirmed }

// explainReading adds the remedy to an error of reading if the slot can never be read past it. That happens
// since Postgres looks up the publication and the names of columns as they were when the events were
// inserted: to correct them now doesn't help. confirmed is the slot's confirmed LSN when reading began.
//
// If rows show what was published, the error is an *unreadable, and the next session recreates the slot and
// publishes the pending rows. Otherwise it is final, and the operator has to choose.
func (e *ends) explainReading(err error, confirmed pglogrepl.LSN) error {
	var pgErr *pgconn.PgError
	noPublication := errors.Is(err, replication.ErrPublication) || errors.As(err, &pgErr) && pgErr.Code == "42704"
	what, before := "", ""
	switch {
	case noPublication:
		what, before = "events that were committed while the publication was missing can't be read from the slot", "create it with `outbox-relay migrate`, then"
	case isUnsendable(err) && e.outbox().Unmarked() == "": // outside a transaction: see afterUnsendable
		return &fault.Error{What: fmt.Sprintf("%s: Postgres can't send a change after this LSN, and the slot keeps the events that follow", err), Cause: err,
			Remedy: "move the slot just past the change with pg_replication_slot_advance, and start the relay: the log of Postgres has its LSN"}
	case isUnsendable(err):
		what, before = "Postgres can't send a row that was inserted after this LSN, so this row and everything after it can't be read from the slot (dropping it loses its events of outbox_emit)",
			"set the status of delivered rows to 'published', and that of the row for which SELECT fails to 'failed'; then"
	case errors.Is(err, decoder.ErrNoID):
		return e.outbox().RestartFault(fmt.Sprintf("events of table %s came without an id: %s; they are in the table with status 'pending'", e.db.table, err),
			"restore the column's name, then, ", err)
	default:
		return err
	}
	if reason := e.outbox().Unmarked(); reason != "" {
		return e.outbox().RestartFault(fmt.Sprintf("%s: %s; they are in the table with status 'pending', and %s", err, what, reason), before+", ", err)
	}
	return &unreadable{confirmed: confirmed, why: fmt.Sprintf("%s: %s", err, what)}
}

// database is an SQL connection with what statements on it need to know. One goroutine uses it at a time.
type database struct {
	sql   *pgx.Conn
	store *checkpoint.Store // uses sql
	table outbox.Table      // as configured; once it was inspected, as the catalog has it

	tables       *tableset.Set       // nil before loadTable
	predecessors map[uint32][]uint32 // by the OID of their successor: see loadPredecessors
}

// canBeID reports whether a row can have the id of a message. Other publishers' ids can be any bytes, which Postgres refuses to look up.
func (d *database) canBeID(id string) bool { return d.table.Columns.Charset.CanStore([]byte(id)) }

// explainSchema replaces an error about a missing table, column or right by what is wrong with the table or
// its publication, if anything is.
func (d *database) explainSchema(ctx context.Context, err error) error {
	var pgErr *pgconn.PgError
	if errors.As(err, &pgErr) && slices.Contains([]string{"42703", "42P01", "42501"}, pgErr.Code) { // undefined column, undefined table, insufficient privilege: of row level security, too
		return cmp.Or(d.checkSchema(ctx), err)
	}
	return d.explainTypes(ctx, err)
}

// checkSchema returns the present fault of the first table or of the publication, or nil.
func (d *database) checkSchema(ctx context.Context) error {
	first := d.table.All()[0]
	if _, err := first.Inspect(ctx, d.sql); err != nil {
		return err
	}
	return first.CheckPublication(ctx, d.sql)
}

// failsAlone reports whether the error concerns one table of several, for which the others don't wait.
func (d *database) failsAlone(err error) bool {
	return d.table.Several() && postgres.IsTableUnreadable(err)
}
