package relay

import (
	"context"

	"outbox-relay/internal/deferred"
)

// loadPredecessors finds the tables that the relay's have replaced. An emitted event names its table by OID, and
// can still be in the slot.
func (d *database) loadPredecessors(ctx context.Context) error {
	tables, err := deferred.Outboxes(ctx, d.sql, d.tables.Signers())
	if err != nil {
		return err
	}
	d.predecessors = map[uint32][]uint32{}
	for _, table := range tables {
		// A missing table or privilege stops nothing: deferredEvents and the doctor report it.
		if d.predecessors[table.Layout.OID], err = deferred.Predecessors(ctx, d.sql, table); err != nil && passes(err) {
			return err
		}
	}
	return nil
}
