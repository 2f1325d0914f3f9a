package outbox

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Sample shows how a relay would see a table.
type Sample struct {
	Pending int64         // rows that are due, and whose marker is pending if there is one
	Event   *event.Event  // of a pending row if there is one; nil if the table is empty
	Columns event.Columns // with the id column and the types that the catalog has
}

// Sample checks the first table as migrate does, and reads all its markers. A table that is used as it is needn't be
// migrated. Sample uses a read-only transaction of its own, and leaves the session's settings as they were. Under row level security, the sample is empty.
func (t Table) Sample(ctx context.Context, conn *pgx.Conn) (s Sample, err error) {
	t = t.alone()
	t.OwnSchema = "" // it may not exist yet
	err = pgx.BeginTxFunc(ctx, conn, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(pgx.Tx) error {
		if err := postgres.ApplyOutputSettings(ctx, conn); err != nil {
			return err
		}
		layout, err := t.ReadLayout(ctx, conn)
		for _, check := range []func(context.Context, *pgx.Conn) error{t.CheckChildren, t.CheckRules, t.checkLogged} {
			if err == nil {
				err = check(ctx, conn)
			}
		}
		if err == nil && !postgres.HidesRows(ctx, conn, t.String()) {
			s, err = t.As(layout).readSample(ctx, conn)
		}
		return err
	})
	return s, err
}

// checkLogged refuses a relation that no publication can have.
func (t Table) checkLogged(ctx context.Context, conn *pgx.Conn) error {
	name, err := postgres.Value[*string](ctx, conn, `select min(c.oid::pg_catalog.regclass::text) from `+family+` t, `+class+`
		where c.relkind <> 'p' and (c.relkind <> 'r' or c.relpersistence <> 'p')`, t.String())
	if name != nil {
		return &fault.Error{What: *name + " is unlogged, or is not a table: its inserts are not in WAL",
			Remedy: "name a table in OUTBOX_TABLE, or, as the table's owner, ALTER TABLE " + *name + " SET LOGGED"}
	}
	return fault.Wrap(err, "check that %s writes WAL", t)
}

func (t Table) readSample(ctx context.Context, conn *pgx.Conn) (Sample, error) {
	s := Sample{Columns: t.Columns}
	m := t.Mapping()
	var id *string
	err := conn.QueryRow(ctx, `select count(*) filter (where `+m.IsDue()+`), coalesce(min(`+m.ID()+`), (select `+m.ID()+` from `+m.Name+` e limit 1))
		from `+m.Name+` e where `+m.Marker()+` = 'pending'`).Scan(&s.Pending, &id)
	if err != nil || id == nil {
		return s, fault.Wrap(err, "count the pending rows of %s", t)
	}
	rows, err := t.WithMaxBytes(event.MaxKept).Rows(ctx, conn, []string{*id})
	if row := rows[*id]; row != nil {
		s.Event = &row.Event
	}
	return s, err
}
