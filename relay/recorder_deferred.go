package relay

import (
	"context"
	"time"

	"outbox-relay/internal/deferred"
	"outbox-relay/outbox"
)

// deferredPause is the delay after a failed attempt, which may have delayed outbox_emit while it waited for a lock.
const deferredPause = 5 * time.Second

// deferredEvents moves the events that outbox_emit has deferred to WAL, from where the reader gets them. A table is
// due at the start of a session, and after a notice from a transaction that commits later. So an idle relay doesn't
// poll. Only the recorder's goroutine uses it.
type deferredEvents struct {
	report reports
	due    map[uint32]dueTable // by OID
}

// dueTable is a table that may have deferred events.
type dueTable struct {
	table   outbox.Table
	retryAt time.Time // zero: the last attempt didn't fail
}

// markDue has the next call of emit look at those of the tables that can defer events.
func (d *deferredEvents) markDue(ctx context.Context, db *database, tables ...outbox.Table) error {
	tables, err := deferred.Outboxes(ctx, db.sql, tables)
	for _, table := range tables {
		d.due[table.Layout.OID] = dueTable{table, d.due[table.Layout.OID].retryAt}
	}
	return err
}

// emit moves one batch of each due table, and reports whether more events may follow. A table that fails delays no other.
func (d *deferredEvents) emit(ctx context.Context, db *database) (more bool, err error) {
	failing := 0
	for oid, due := range d.due {
		if time.Now().Before(due.retryAt) {
			failing++
			continue
		}
		switch n, err := deferred.Emit(ctx, db.sql, due.table); {
		case err != nil && db.sql.IsClosed():
			return false, err
		case err != nil:
			failing++
			d.due[oid] = dueTable{due.table, time.Now().Add(deferredPause)}
			d.report.causes.deferred.Again("deferred events of outbox_emit can't be published yet", "error", withGrants(err))
			d.report.causes.deferred.Lapse("no more deferred events that can't be published")
		case n == 0:
			delete(d.due, oid)
		default:
			more = true
			d.report.log.Info("publishing deferred events of outbox_emit", "table", due.table.String(), "events", n)
		}
	}
	d.report.metrics.deferredBlocked.Set(float64(failing))
	return more, nil
}

// start registers the slot for all tables, and begins to emit the events that were deferred before the session.
func (d *deferredEvents) start(ctx context.Context, db *database) error {
	err := d.markDue(ctx, db, db.tables.Usable().All()...)
	if err == nil {
		_, err = d.emit(ctx, db)
	}
	return err
}
