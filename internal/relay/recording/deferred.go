package recording

import (
	"context"
	"time"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
)

// deferredPause is the pause after a failed attempt to move events from outbox_relay_deferred to WAL. Attempts must not be
// frequent, because one that waits for a lock can block the application's calls of outbox_emit.
const deferredPause = 5 * time.Second

// deferredEvents moves events from the table outbox_relay_deferred to WAL, so that the slot delivers them. The SQL function
// outbox_emit normally writes events straight to WAL, but uses that table while no slot is ready.
//
// The table isn't polled. It is read when a session starts, and when a WAL message announces new rows. Only the recorder's
// goroutine may use this type.
type deferredEvents struct {
	report telemetry.Reporter
	// due holds the outbox tables that may have events in outbox_relay_deferred, by OID.
	due map[uint32]dueTable
	// added signals that outbox_relay_deferred may have new events. It has a buffer of one.
	added chan struct{}
}

// dueTable is an outbox table that may have events waiting in outbox_relay_deferred.
type dueTable struct {
	table outbox.Table
	// retryAt is when to try again after a failure, or zero if there was none.
	retryAt time.Time
}

// markDue notes that outbox_relay_deferred may have events for these outbox tables. It also wakes the job that moves such
// events to WAL. Tables that don't use outbox_relay_deferred are ignored.
func (d *deferredEvents) markDue(ctx context.Context, db *endpoints.Database, tables ...outbox.Table) error {
	tables, err := tableset.FindDeferring(ctx, db.SQL, tables)
	for _, table := range tables {
		d.due[table.Layout.OID] = dueTable{table, d.due[table.Layout.OID].retryAt}
	}
	select {
	case d.added <- struct{}{}:
	default:
	}
	return err
}

// DeferredAdded returns a channel that signals when EmitDeferred has new work.
func (r *Recorder) DeferredAdded() <-chan struct{} { return r.deferred.added }

// EmitDeferred is the periodic job that moves events from the table outbox_relay_deferred to WAL, so that the slot delivers
// them. It queries that table only if events are expected there.
func (r *Recorder) EmitDeferred(ctx context.Context) (time.Duration, error) {
	var more bool
	err := r.Maintain(ctx, "deferred", func(ctx context.Context, db *endpoints.Database) (err error) {
		more, err = r.deferred.emitDue(ctx, db)
		return err
	})
	if err != nil || more {
		return 0, err
	}
	return deferredPause, nil
}

// emitDue moves events from outbox_relay_deferred to WAL, one batch for each table in d.due. If that fails for one table, it
// continues with the others. It reports whether more events may be waiting.
func (d *deferredEvents) emitDue(ctx context.Context, db *endpoints.Database) (more bool, err error) {
	var failing []string
	for oid, due := range d.due {
		if time.Now().Before(due.retryAt) {
			failing = append(failing, due.table.String())
			continue
		}
		switch n, err := tableset.EmitDeferred(ctx, db.SQL, due.table); {
		case err != nil && db.SQL.IsClosed():
			return false, err
		case err != nil:
			failing = append(failing, due.table.String())
			d.due[oid] = dueTable{due.table, time.Now().Add(deferredPause)}
			d.report.Board.Raise(problem.EventsDeferred, due.table.String(), "error", errclass.WithGrantHint(err))
		case n == 0:
			delete(d.due, oid)
		default:
			more = true
			d.report.Log.Info("publishing deferred events of outbox_emit", "table", due.table.String(), "events", n)
		}
	}
	d.report.Metrics.TablesDeferred.Set(float64(len(failing)))
	d.report.Board.ClearOthers(problem.EventsDeferred, failing...)
	return more, nil
}

// RegisterSlot records in Postgres that the slot is ready, so that the SQL function outbox_emit can write events straight to
// WAL. Until then, that function saves them in outbox_relay_deferred. RegisterSlot also begins to move the saved events to WAL.
func (r *Recorder) RegisterSlot(ctx context.Context) error {
	return r.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		err := r.deferred.markDue(ctx, db, db.Tables.Usable().All()...)
		if err == nil {
			_, err = r.deferred.emitDue(ctx, db)
		}
		return err
	})
}
