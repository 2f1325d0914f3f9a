package relay

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgerrcode"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/tableset"
	"outbox-relay/outbox"
)

// Nothing keeps the application from altering a table that is used as it is, so the relay follows such changes.

// columnsEvery is the time between two checks of the columns.
const columnsEvery = 10 * time.Second

// watchColumns returns tableset.ErrChanged if a column has another type by now, and reports an index that was dropped.
func (r *recorder) watchColumns(ctx context.Context) error {
	if time.Since(r.columnsChecked) < columnsEvery {
		return nil
	}
	r.columnsChecked = time.Now()
	tables, err := r.conn.db.compareColumns(ctx)
	for _, table := range tables {
		if m := table.Mapping(); m.Unindexed && !m.ReadOnly {
			r.report.causes.unindexed.Again("the id column has no index any more: each event reads the whole table", "table", m.Name, "remedy", "run `outbox-relay doctor`, and create the index")
			r.report.causes.unindexed.Lapse("the id column has an index again")
		}
	}
	return err
}

// compareColumns returns the tables that are used as they are, as the catalog has them now. The error is
// tableset.ErrChanged if the type of a column that the relay uses has changed.
func (d *database) compareColumns(ctx context.Context) ([]outbox.Table, error) {
	if !d.table.Columns.AsIs {
		return nil, nil
	}
	usable := d.tables.Usable()
	resolved, err := usable.Resolve(ctx, d.sql)
	if err != nil {
		return nil, err
	}
	tables, used := resolved.All(), usable.Columns.Required()
	for i, table := range usable.All() {
		was, now := table.Mapping().Types, tables[i].Mapping().Types
		if slices.ContainsFunc(used, func(name string) bool { return was[name] != now[name] }) {
			return nil, tableset.ErrChanged
		}
	}
	return tables, nil
}

// explainTypes returns tableset.ErrChanged in place of an error that a column's new type has caused.
func (d *database) explainTypes(ctx context.Context, err error) error {
	if postgres.HasCode(err, pgerrcode.UndefinedFunction, pgerrcode.DatatypeMismatch, pgerrcode.CannotCoerce, pgerrcode.FeatureNotSupported) {
		if _, changed := d.compareColumns(ctx); errors.Is(changed, tableset.ErrChanged) {
			return changed
		}
	}
	return err
}
