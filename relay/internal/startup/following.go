package startup

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/rowversion"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/internal/store/sweep"
	"outbox-relay/outbox"
	"outbox-relay/sink/window"
)

// recordFollows records what the session takes for an event. Before it first follows rows, it makes sure that the sweep
// publishes no old rows unasked.
func (o *opening) recordFollows(ctx context.Context) (err error) {
	db := o.conns.DB
	if db.Tables.BeginsToFollowRows() {
		if err := db.Store.BeginBacklog(ctx); err != nil { // deletes the list that an earlier attempt has left
			return err
		}
		if err := o.checkUndeliveredRows(ctx); err != nil {
			return err
		}
	}
	if err = db.Tables.RecordFollows(ctx, db.Store.Epoch()); err == nil && db.Table.Columns.FollowsRows {
		o.from.Changes, err = rowread.ReadChanges(ctx, db.SQL, db.Table)
	}
	return err
}

// listPart is how many ids one part of the list of undelivered rows has.
const listPart = 8192

// checkUndeliveredRows refuses pending rows that the slot won't deliver, unless they are wanted. It lists them as for a backfill, but doesn't
// complete the list. So the statement in the fault marks exactly these rows, however many the application inserts meanwhile.
func (o *opening) checkUndeliveredRows(ctx context.Context) error {
	e := o.conns
	if e.Config.PublishPending {
		return nil
	}
	backlog, err := o.openBacklog(ctx)
	if err != nil {
		return err
	}
	defer backlog.Close()
	backlog.Scheduled = true
	if err := o.leaveToSlot(ctx, backlog); err != nil {
		return err
	}
	rows := 0
	statements := []string{}
	for number := 1; ; number++ {
		ids, err := backlog.Next(ctx, listPart)
		switch {
		case err != nil:
			return err
		case len(ids) == 0 && len(backlog.Unread) > 0:
			return &fault.Error{What: "the pending rows of " + strings.Join(backlog.Unread, ", ") + " can't be counted before the first sweep",
				Remedy: "wait for the transaction that locks the table, or set OUTBOX_PUBLISH_PENDING=true to publish all pending rows"}
		case len(ids) == 0 && rows == 0:
			return nil
		case len(ids) == 0:
			sql := strings.Join(slices.Compact(statements), "; ")
			return &fault.Error{What: fmt.Sprintf("%d pending rows won't come from the slot, and OUTBOX_FOLLOW=rows would publish them, each when it is due", rows),
				Remedy: "to publish them, set OUTBOX_PUBLISH_PENDING=true; only if none of them is ever to be published, " + quote.Statement(sql)}
		}
		if err := e.DB.Store.AddBacklog(ctx, checkpoint.BacklogPart{Number: number, IDs: ids}); err != nil {
			return err
		}
		rows += len(ids)
		statements = append(statements, markListedRows(e.DB.Table.Parts(ids)[0].Table))
	}
}

// markListedRows returns the statement that marks or deletes the table's rows in the list.
func markListedRows(t outbox.Table) string {
	m := t.Mapping()
	return m.PublishByHand(m.Marker() + " = 'pending' AND (" + t.Known(m.ID()) + `) COLLATE "default" IN (SELECT unnest(ids) FROM ` +
		t.Kept("outbox_relay_backlog") + " WHERE slot = " + postgres.Literal(t.Slot) + ")")
}

// readMarked finds out which messages have marked their rows already.
func (o *opening) readMarked(ctx context.Context) (err error) {
	if db := o.conns.DB; db.Table.Columns.FollowsRows {
		o.marked, err = rowread.ReadMarked(ctx, db.SQL, db.Table, db.Store.Epoch(), o.conns.Stream.Last)
	}
	return err
}

// preventSecondMarks keeps the messages that the session gets from marking their rows again.
func (o *opening) preventSecondMarks(ctx context.Context) error {
	if err := o.readMarked(ctx); err != nil { // the list has grown during this start
		return err
	}
	found := &o.from.Found
	for i, sequence := range found.Stored {
		if o.marked.Has(sequence) {
			if found.Versions == nil {
				found.Versions = map[int]rowversion.Digest{}
			}
			found.Versions[i] = rowversion.None.Digest
		}
	}
	for id, m := range o.from.Unmatched {
		if o.marked.Has(m.Sequence) {
			m.Version = rowversion.None.Digest
			o.from.Unmatched[id] = m
		}
	}
	return nil
}

func isSwept(m window.Message) bool {
	_, swept := sweep.RowID(m.ID)
	return swept
}

// takeVersioned splits off the wanted messages that this relay has sent with a version, and returns their outcomes. They
// need no comparison: only a row with that version takes the outcome.
func (o *opening) takeVersioned(messages []window.Message, isWanted func(window.Message) bool) (others []window.Message, items []tracker.Item) {
	if !o.conns.DB.Table.Columns.FollowsRows {
		return messages, nil
	}
	origin := o.origin()
	for _, m := range messages {
		id, _ := sweep.RowID(m.ID)
		if m.Version == (rowversion.Digest{}) || m.Origin != origin || !isWanted(m) || !o.conns.DB.CanBeID(id) {
			others = append(others, m)
			continue
		}
		items = append(items, tracker.Item{ID: []byte(id), Outcome: tracker.Stored, Sequence: m.Sequence, Version: rowversion.Version{Digest: m.Version}})
	}
	return others, items
}

// recordSwept marks the rows of swept messages whose batch a failover or restore has lost. It returns the other messages.
func (o *opening) recordSwept(ctx context.Context, messages []window.Message) ([]window.Message, error) {
	others, items := o.takeVersioned(messages, isSwept)
	return others, o.recordStored(ctx, items)
}
