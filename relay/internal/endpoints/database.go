package endpoints

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/decoder"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/errclass"
)

// Database is an SQL connection, with the tables that its statements are about. One goroutine uses it at a time.
type Database struct {
	SQL   *pgx.Conn
	Store *checkpoint.Store // uses sql
	Table outbox.Table      // as configured; once it was inspected, as the catalog has it

	Tables       *tableset.Set       // nil before LoadTables
	predecessors map[uint32][]uint32 // by the OID of their successor: see loadPredecessors
}

// CanBeID reports whether a row can have the id of a message. Other publishers' ids can be any bytes, which Postgres refuses to look up.
func (d *Database) CanBeID(id string) bool { return d.Table.Columns.Charset.CanStore([]byte(id)) }

// ExplainSchema replaces an error about a missing table, column or privilege by the fault of the table or
// its publication, if there is one.
func (d *Database) ExplainSchema(ctx context.Context, err error) error {
	if errclass.Of(err).Is(errclass.SchemaMismatch) {
		return cmp.Or(d.CheckSchema(ctx), err)
	}
	return d.ExplainTypes(ctx, err)
}

// CheckSchema returns the present fault of the first table or of the publication, or nil.
func (d *Database) CheckSchema(ctx context.Context) error {
	first := d.Table.All()[0]
	if _, err := first.Inspect(ctx, d.SQL); err != nil {
		return err
	}
	return first.CheckPublication(ctx, d.SQL)
}

// FailsAlone reports whether the error concerns one table of several, for which the others don't wait.
func (d *Database) FailsAlone(err error) bool {
	return d.Table.Several() && errclass.Of(err).Is(errclass.TableUnreadable)
}

// CompareColumns returns the tables that are used as they are, as the catalog has them now. The error is
// tableset.ErrChanged if the type of a column that the relay uses has changed.
func (d *Database) CompareColumns(ctx context.Context) ([]outbox.Table, error) {
	if !d.Table.Columns.AsIs {
		return nil, nil
	}
	usable := d.Tables.Usable()
	resolved, err := usable.Resolve(ctx, d.SQL)
	if err != nil {
		return nil, err
	}
	tables := resolved.All()
	used := usable.Columns.Required()
	for i, table := range usable.All() {
		was := table.Mapping().Types
		now := tables[i].Mapping().Types
		if slices.ContainsFunc(used, func(name string) bool { return was[name] != now[name] }) {
			return nil, tableset.ErrChanged
		}
	}
	return tables, nil
}

// ExplainTypes returns tableset.ErrChanged in place of an error that a column's new type has caused.
func (d *Database) ExplainTypes(ctx context.Context, err error) error {
	if errclass.Of(err).Is(errclass.TypeMismatch) {
		if _, changed := d.CompareColumns(ctx); errors.Is(changed, tableset.ErrChanged) {
			return changed
		}
	}
	return err
}

// loadPredecessors finds the tables that the relay's have replaced. An emitted event names its table by OID, and
// can still be in the slot.
func (d *Database) loadPredecessors(ctx context.Context) error {
	tables, err := tableset.FindDeferring(ctx, d.SQL, d.Tables.Signers())
	if err != nil {
		return err
	}
	d.predecessors = map[uint32][]uint32{}
	for _, table := range tables {
		// A missing table or privilege stops nothing: deferredEvents and the doctor report it.
		if d.predecessors[table.Layout.OID], err = tableset.ReadPredecessors(ctx, d.SQL, table); err != nil && errclass.Of(err).Is(errclass.Transient) {
			return err
		}
	}
	return nil
}

// NewDecoder returns a decoder for the events of the session's tables after a position.
func (d *Database) NewDecoder(from event.Position) *decoder.Decoder {
	first := d.Table
	columns := d.Table.Columns
	if len(d.Tables.Members) > 1 { // an interim session can have more tables than are configured
		columns.First = event.TableName{Schema: first.Schema, Table: first.Name}
	}
	events := decoder.New(first.Layout.OID, columns, first.Layout.Proof)
	events.Resume(from)
	for _, m := range d.Tables.Members {
		if e := d.Tables.Entry(m); !e.Excluded {
			events.Add(decoder.Table{OID: m.Table.Layout.OID, Naming: m.Table.Naming, Proof: m.Table.Layout.Proof,
				Predecessors: d.predecessors[m.Table.Layout.OID], Dropped: e.Dropped, RowsOnly: m.SecretHidden})
		}
	}
	return events
}

// FlushWAL commits a transaction that changes no table, and so writes and flushes WAL.
func FlushWAL(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, `select pg_catalog.pg_logical_emit_message(true, 'outbox_relay', '')`)
	return fault.Wrap(err, "flush WAL")
}
