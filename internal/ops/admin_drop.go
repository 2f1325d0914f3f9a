package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/postgres"
	"outbox-relay/replication"
)

// Drop removes what a relay has left in its database: slot, publication and its rows in the relay's own
// tables. The slot has to be named, although the configuration has it, so that nobody drops that of another
// environment by mistake. force also gives up rejected events whose row is gone, skipped events of outbox_emit, and
// outcomes that are still to be written to their rows.
func (a Admin) Drop(ctx context.Context, slot string, force bool) error {
	if slot != a.Table.Slot {
		return fmt.Errorf("%w: slot %s is not the one that OUTBOX_SLOT names, %s: set OUTBOX_SLOT, OUTBOX_TABLE and OUTBOX_PUBLICATION to the values of the relay that you want to remove", ErrUsage, slot, a.Table.Slot)
	}
	conn, err := a.dial(ctx, nil)
	if err != nil {
		return a.explainLockConflict(ctx, err)
	}
	defer hangUp(conn)
	err = a.explainLockConflict(ctx, a.drop(ctx, conn, force))
	if _, explained := errors.AsType[*fault.Error](err); explained {
		return err
	}
	return explain(err)
}

func (a Admin) drop(ctx context.Context, conn *pgx.Conn, force bool) error {
	tables, err := tableset.FindAll(ctx, conn, a.Table)
	if err != nil {
		return err
	}
	store := checkpoint.NewStore(conn, tables)
	there, err := store.Remains(ctx)
	if err != nil {
		return err
	}
	slot, err := replication.FindSlot(ctx, conn, a.Table.Slot)
	if err != nil {
		return err
	}
	database, err := postgres.Value[string](ctx, conn, `select pg_catalog.current_database()`) // the URL may not name it
	if err != nil {
		return err
	}
	// A copy of a database has the original's checkpoint, and sees the original's slot, since slot names are cluster-wide.
	var original *replication.Slot
	if slot != nil && slot.Plugin == "pgoutput" && slot.Database != database {
		if _, err := store.Read(ctx); err == nil {
			original = slot
			slot = nil
		}
	}
	if err := a.mayDrop(slot, database, there, force); err != nil {
		return err
	}
	if slot != nil {
		printLine(a.Out, "Dropping the slot gives up %s of unread WAL: rows in it stay unpublished, and its events without a row are lost.", figure.Size(slot.Lag()))
	}
	var dropped checkpoint.Dropped
	err = a.retryLocked(ctx, func() (err error) {
		dropped, err = store.Drop(ctx, there, slot != nil)
		return err
	})
	if postgres.IsDenied(err) {
		return a.explainDropDenied(ctx, conn, err, dropped.Publication, slot != nil)
	}
	if err != nil {
		return err
	}
	a.tellDropped(slot != nil, original, there, dropped)
	// Nothing above needs the outbox's columns or its rows, so the command succeeds even if it can't read them.
	err = a.use(ctx, nil, func(conn *pgx.Conn) error {
		f := a.newFacts(conn)
		defer f.Close()
		a.printParkedRows(ctx, f)
		return nil
	})
	if err != nil {
		printLine(a.Out, parkedUncounted, err)
	}
	return nil
}

// mayDrop returns why the relay can't be dropped, and what to do. s is nil where the slot does not exist:
// what is left in the tables can still be dropped. force does not help against a slot that is in use or
// belongs to others.
func (a Admin) mayDrop(s *replication.Slot, database string, there checkpoint.Remains, force bool) error {
	slot := a.Table.Slot
	switch {
	case s != nil && s.Active:
		return fmt.Errorf("slot %s is in use, by process %d of Postgres: a relay is running, so check OUTBOX_POSTGRES_URL; "+
			"to remove it, stop every relay first, since a standby would take over", slot, s.Reader.PID)
	// Slots of all databases of a cluster share their names.
	case s != nil && (s.Plugin != "pgoutput" || s.Database != database):
		return fmt.Errorf("slot %s does not belong to a relay of this database: it is not dropped", slot)
	case force:
		return nil
	case there.Kept > 0:
		return fmt.Errorf("outbox_relay_leftovers holds %d parked events of slot %s whose rows are gone: save what you need, then pass --force", there.Kept, slot)
	case there.Unverified > 0:
		return fmt.Errorf("outbox_relay_skipped holds the only copy of %d events of slot %s whose signatures can't be checked: "+
			"review them as in docs/rare-faults.md#skipped-events, or pass --force", there.Unverified, slot)
	case there.Waiting > 0:
		return fmt.Errorf("outbox_relay_leftovers holds the outcomes of %d rows of slot %s that are locked, or that Postgres refuses to change: run the relay until they are written, or pass --force and leave these rows pending", there.Waiting, slot)
	}
	return nil
}

// tellDropped prints what was removed, and what was not there or was kept. original is the slot of another database, or nil.
func (a Admin) tellDropped(slot bool, original *replication.Slot, there checkpoint.Remains, d checkpoint.Dropped) {
	switch {
	case slot:
		printLine(a.Out, "dropped slot %s", a.Table.Slot)
	case original != nil:
		printLine(a.Out, "kept slot %s: it belongs to database %q", original.Name, original.Database)
	default:
		printLine(a.Out, "slot %s does not exist", a.Table.Slot)
	}
	switch {
	case d.Publication:
		printLine(a.Out, "dropped publication %s", a.Table.Publication)
	case there.Publication:
		printLine(a.Out, "kept publication %s: %s", a.Table.Publication, there.Shared)
	default:
		printLine(a.Out, "publication %s does not exist", a.Table.Publication)
	}
	for _, own := range postgres.OwnTables {
		if n, exists := d.Rows[own.Name]; exists {
			printLine(a.Out, "deleted %s from %s", figure.Rows(n), own.Name)
		}
		if n := d.Kept[own.Name]; n > 0 {
			printLine(a.Out, "kept %s in %s, for the next relay of the table", figure.Rows(n), own.Name)
		}
	}
	printLine(a.Out, "The table, its rows and the stream are unchanged.")
}
