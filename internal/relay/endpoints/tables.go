package endpoints

import (
	"cmp"
	"context"
	"errors"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
)

// LoadTables reads the outbox tables from the catalog. It fails if the publication or the first table in OUTBOX_TABLE is unusable.
func (c *Conns) LoadTables(ctx context.Context) error {
	db := c.DB
	tables, err := tableset.Load(ctx, db.SQL, c.Config.Table)
	if err != nil {
		return cmp.Or(provenance.CheckForgottenVariables(ctx, db.SQL, c.Config.Table), err)
	}
	db.Tables = tables
	db.Table = tables.Table
	db.Store = checkpoint.NewStore(db.SQL, db.Table)
	return InOrder(ctx, c.checkMissingTables, db.loadPredecessors)
}

// checkMissingTables checks that every table named in OUTBOX_TABLE exists. Wildcards are exempt.
//
// The first time that the relay starts with several tables, a missing table is a fatal error. Later it is only reported, since
// the table may have been dropped on purpose.
func (c *Conns) checkMissingTables(ctx context.Context) error {
	_, _, err := c.Config.Table.Join(ctx, c.DB.SQL)
	if absent := (*fault.Error)(nil); errors.As(err, &absent) && c.DB.Tables.Recorded() != nil {
		c.Report.Board.Raise(problem.TableMissing, "", "error", absent.What)
		return nil
	}
	if err == nil {
		c.Report.Board.ClearOthers(problem.TableMissing)
	}
	return err
}
