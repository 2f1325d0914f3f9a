package tableset

import (
	"cmp"
	"context"
	"errors"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Member is a table of a session.
type Member struct {
	// Table has the catalog's name, and the roster's in its Naming. Its Layout always has the OID.
	Table outbox.Table
	// Fault is why the relay leaves the table's rows alone; nil: it doesn't.
	Fault error
	// SecretHidden says that the table's secret is locked, or that the role may not read it.
	SecretHidden bool

	undecodable bool // the fault also keeps its inserts from becoming messages
}

// Check inspects the tables that table stands for, and returns their first fault.
func Check(ctx context.Context, conn *pgx.Conn, table outbox.Table) (outbox.Table, error) {
	table, err := table.Inspect(ctx, conn)
	if err == nil {
		err = table.CheckSubscriptions(ctx, conn)
	}
	if err == nil {
		err = table.CheckPublication(ctx, conn)
	}
	return table, err
}

// isTableFault reports whether an error is about a table, and not about the connection or the server.
func isTableFault(err error) bool {
	var f *fault.Error
	return errors.As(err, &f) || postgres.IsTableUnreadable(err) || postgres.HasCode(err, pgerrcode.UndefinedFunction)
}

// inspectMembers checks additional tables together. If that fails, it halves them until each fault has its table.
func inspectMembers(ctx context.Context, conn *pgx.Conn, first outbox.Table, members []*Member) error {
	if len(members) == 0 {
		return nil
	}
	inspected, err := Check(ctx, conn, join(first, members))
	switch {
	case err != nil && !isTableFault(err):
		return err
	case err != nil && len(members) == 1:
		members[0].Fault = err
		return members[0].inspectForDecoding(ctx, conn, first)
	case err != nil:
		half := len(members) / 2
		if err := inspectMembers(ctx, conn, first, members[:half]); err != nil {
			return err
		}
		return inspectMembers(ctx, conn, first, members[half:])
	}
	for i, table := range inspected.All()[1:] {
		if table.Layout.OID != members[i].Table.Layout.OID {
			return ErrChanged
		}
		members[i].Table = table
	}
	return nil
}

// inspectForDecoding reads only the facts that are needed to take the table's events from the slot.
func (m *Member) inspectForDecoding(ctx context.Context, conn *pgx.Conn, first outbox.Table) error {
	layout, unfit := m.Table.ReadLayout(ctx, conn)
	if unfit == nil {
		unfit = m.Table.CheckSubscriptions(ctx, conn)
	}
	if unfit == nil {
		faults, err := m.Table.PublicationFaults(ctx, conn)
		unfit = cmp.Or(err, faults.Columns)
	}
	if unfit != nil && !isTableFault(unfit) {
		return unfit
	}
	if layout.OID != m.Table.Layout.OID {
		return ErrChanged
	}
	m.Table = m.Table.As(layout)
	m.Fault = cmp.Or(unfit, m.Fault)
	m.undecodable = unfit != nil || layout.ID != first.Layout.ID || layout.Payload != first.Layout.Payload
	return m.readSecret(ctx, conn)
}

// readSecret reads the secret of the table's schema, if there is one.
func (m *Member) readSecret(ctx context.Context, conn *pgx.Conn) (err error) {
	m.Table.Layout.Proof, err = m.Table.ReadProof(ctx, conn)
	m.SecretHidden = m.Fault != nil && postgres.HasCode(err, pgerrcode.InsufficientPrivilege, pgerrcode.LockNotAvailable)
	if isTableFault(err) {
		return nil
	}
	return err
}

// probeRows needs the same locks and privileges as listing the table's backlog, and reads no row.
func probeRows(ctx context.Context, conn *pgx.Conn, table outbox.Table) error {
	m := table.Mapping()
	_, err := conn.Exec(ctx, `lock table `+m.Name+` in access share mode; select `+m.ID()+`, `+m.Attempts()+` from `+m.Name+` e where `+m.State()+` = 'pending' limit 0`)
	return err
}

// explainFault returns the problem and the remedy for an Entry.
func explainFault(err error) (problem, remedy string) {
	f := fault.Of(err)
	switch {
	case postgres.HasCode(err, pgerrcode.InsufficientPrivilege):
		return f.What, "run `outbox-relay migrate --grant-relay ROLE` as the table's owner; `outbox-relay doctor` lists the missing privileges"
	case postgres.HasCode(err, pgerrcode.LockNotAvailable):
		return "it is locked", fault.AwaitLockHolder
	case postgres.HasCode(err, pgerrcode.OutOfMemory):
		return f.What, "raise max_locks_per_transaction, or drop partitions"
	}
	return f.What, cmp.Or(f.Remedy, "run `outbox-relay doctor`")
}

// join returns the first table together with these additional ones.
func join(first outbox.Table, members []*Member) outbox.Table {
	tables := make([]outbox.Table, len(members))
	for i, m := range members {
		tables[i] = m.Table
	}
	return first.WithTables(tables)
}
