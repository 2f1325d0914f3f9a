package endpoints

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/errclass"
)

// Database is an SQL connection together with the relay's outbox tables. One goroutine uses it at a time.
type Database struct {
	SQL *pgx.Conn
	// Store reads and writes the checkpoint. It uses the connection in the SQL field.
	Store *checkpoint.Store
	// Table describes the outbox. It contains only the configured names until LoadTables adds the details from the catalog.
	Table outbox.Table

	// Tables is the set of all outbox tables. It is nil before LoadTables.
	Tables *tableset.Set
	// predecessors maps a table's OID to the OIDs of the earlier tables that it has replaced.
	predecessors map[uint32][]uint32
}

// CanBeID reports whether a NATS message's id is valid text in the database's encoding. Other publishers can put any bytes into
// an id, and looking up a row by invalid text would fail.
func (d *Database) CanBeID(id string) bool { return d.Table.Columns.Charset.CanStore([]byte(id)) }

// ExplainSchema looks for the cause of an error about a missing table, column or privilege. If the outbox table or its
// publication fails a check, it returns that more helpful error instead.
func (d *Database) ExplainSchema(ctx context.Context, err error) error {
	if errclass.Of(err).Is(errclass.SchemaMismatch) {
		return cmp.Or(d.CheckSchema(ctx), err)
	}
	return d.ExplainTypes(ctx, err)
}

// CheckSchema checks the publication and the outbox table against the catalog. If OUTBOX_TABLE lists several tables, only the
// first is checked.
func (d *Database) CheckSchema(ctx context.Context) error {
	first := d.Table.All()[0]
	if _, err := first.Inspect(ctx, d.SQL); err != nil {
		return err
	}
	return first.CheckPublication(ctx, d.SQL)
}

// FailsAlone reports whether err affects only one of several tables, so that the relay can continue with the others.
func (d *Database) FailsAlone(err error) bool {
	return d.Table.Several() && errclass.Of(err).Is(errclass.TableUnreadable)
}

// CompareColumns reads the tables from the catalog again, and returns them. It returns tableset.ErrChanged if a column that the
// relay uses has a new type. It does nothing unless OUTBOX_TABLE_LAYOUT is as-is.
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

// ExplainTypes checks whether err was caused by a change of a column's type. If so, it returns tableset.ErrChanged. Otherwise
// it returns err.
func (d *Database) ExplainTypes(ctx context.Context, err error) error {
	if errclass.Of(err).Is(errclass.TypeMismatch) {
		if _, changed := d.CompareColumns(ctx); errors.Is(changed, tableset.ErrChanged) {
			return changed
		}
	}
	return err
}

// loadPredecessors reads the former OIDs of outbox tables that were replaced. Events from the SQL function outbox_emit identify
// their table by OID, so older events in the slot can still carry a former OID.
func (d *Database) loadPredecessors(ctx context.Context) error {
	tables, err := tableset.FindDeferring(ctx, d.SQL, d.Tables.Signers())
	if err != nil {
		return err
	}
	d.predecessors = map[uint32][]uint32{}
	for _, table := range tables {
		err := postgres.ConfirmFailure(postgres.IsTableOutOfReach, func() (err error) {
			d.predecessors[table.Layout.OID], err = tableset.ReadPredecessors(ctx, d.SQL, table)
			return err
		})
		// A missing table or privilege is reported later in the session, and by `outbox-relay doctor`.
		if err != nil && !postgres.IsTableOutOfReach(err) {
			return err
		}
	}
	return nil
}

// NewDecoder returns a decoder for the session's tables that resumes after the given position.
func (d *Database) NewDecoder(from event.Position) *decoder.Decoder {
	first := d.Table
	columns := d.Table.Columns
	// The decoder must know that there are several tables, and a non-empty columns.First tells it so. This can be needed even
	// if only one table is configured: during crash recovery, the session still reads tables that were removed from
	// OUTBOX_TABLE.
	if len(d.Tables.Members) > 1 {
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

// FlushWAL makes Postgres flush all WAL that has been written, and gives other slots no change or message to decode.
//
// It locks the checkpoint's row for a moment. A row lock is a record in WAL, so the commit flushes at once. If the row can't be locked,
// the transaction still gets an id, and the WAL writer soon flushes its commit. Source: RecordTransactionCommit in xact.c.
func (d *Database) FlushWAL(ctx context.Context) error {
	checkpointRow := d.Table.Kept(postgres.CheckpointsTable) + postgres.WhereSlot("$1")
	_, err := d.SQL.Exec(ctx, `select pg_catalog.pg_current_xact_id(), (select true from `+checkpointRow+` for key share skip locked)`, d.Table.Slot)
	return fault.Wrap(err, "flush WAL")
}
