package startup

import (
	"context"
	"fmt"
	"slices"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/transit"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink/window"
)

// recreate replaces a lost slot. The messages after the checkpoint are recorded in the rows first;
// the rows that are still pending then are the backlog of the new slot. Each step can be repeated, so a
// crash in between loses nothing and publishes nothing twice.
func (o *opening) recreate(ctx context.Context) error {
	e := o.conns
	if err := o.claim(ctx); err != nil {
		return err
	}
	plan, err := readPlan(ctx, e, o.past) // now nobody else moves the checkpoint
	switch {
	case err != nil:
		return err
	case plan.Action != recovery.Recreate: // another relay has done it meanwhile
		return replication.ErrSlotInUse
	}
	o.plan = plan
	cp := &o.plan.Checkpoint
	e.Report.Log.Warn("recovering missed events from the table", "reason", plan.Missed, "position", cp.Position.String(),
		"loss", "events of outbox_emit, and rows that were inserted and deleted since then are lost, if there were any")
	e.Report.Metrics.Stream.Healed.Inc()
	if err := recordSlotGap(ctx, e, *cp); err != nil {
		return err
	}
	sentSince := false
	err = o.recordTail(ctx, cp, func(without []window.Message) (foreign bool, _ error) {
		sentSince = sentSince || slices.ContainsFunc(without, newLineage(o.conns, o.claimed, o.plan).isFromTwin)
		return newLineage(o.conns, o.claimed, o.plan).reportUnmatched(ctx, e, window.Found{Unmatched: without}, true)
	})
	if err != nil {
		return err
	}
	if sentSince || plan.Left != 0 { // a relay may have run after this checkpoint's clean stop, and its messages may still arrive
		*cp = transit.WithoutCleanStop(*cp)
	}
	if plan.DropSlot {
		if err := dropSlot(ctx, o.conns); err != nil {
			return err
		}
	}
	state, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return err
	}
	cp.Publication, cp.Timeline, cp.StreamCreated = state.Publication, e.System.Timeline, e.Stream.Created
	cp.Phase, cp.Position, cp.Confirmed = record.Creating, event.Position{}, 0
	if err := e.DB.Store.Renew(ctx, *cp); err != nil {
		return err
	}
	o.past.Unreadable, o.from.RecordedBefore = nil, event.Position{}
	return o.create(ctx)
}

// dropSlot drops the lost slot. If another relay uses it, the error is ErrSlotInUse, and this one stands
// by.
func dropSlot(ctx context.Context, e *endpoints.Conns) error {
	dropped, err := e.DB.Store.DropSlot(ctx)
	if err == nil && !dropped {
		err = replication.ErrSlotInUse
	}
	if err != nil {
		return fmt.Errorf("drop the lost slot %s: %w", e.DB.Table.Slot, err)
	}
	return nil
}

// tailPart is how many messages are read from the stream, and recorded in one statement.
const tailPart = 8192

// recordTail marks the rows of all messages after the checkpoint as published. The checkpoint's sequence
// moves along, so that a restart continues from there; its position stays, because no slot tells the
// positions of these events. report gets the messages that have no row, and returns whether they are
// foreign.
func (o *opening) recordTail(ctx context.Context, cp *record.Checkpoint, report func(without []window.Message) (foreign bool, _ error)) error {
	e := o.conns
	if err := o.readMarked(ctx); err != nil {
		return err
	}
	if err := inspectCheckpointMessage(ctx, e, cp); err != nil {
		return err
	}
	for cp.Sequence < e.Stream.Last {
		tail, err := e.Client.Tail(ctx, e.Stream, cp.Sequence, tailPart)
		if err != nil {
			return err
		}
		if cp.SystemID == e.System.ID { // the LSNs of another cluster say nothing here
			if err := markUndone(tail, e.System, originOf(o.conns, o.claimed)); err != nil {
				return err
			}
		}
		without, err := o.recordPart(ctx, cp, tail)
		if err != nil {
			return err
		}
		isForeign, err := report(without)
		if err != nil {
			return err
		}
		cp.Foreign = cp.Foreign || isForeign
		e.Report.Log.Info("checked which pending rows are already in the stream", "sequence", cp.Sequence, "last_sequence", e.Stream.Last)
	}
	return nil
}

// recordPart does that for one part of the tail, and updates cp when it is recorded. It returns the messages
// that have no row.
func (o *opening) recordPart(ctx context.Context, cp *record.Checkpoint, tail []window.Message) (without []window.Message, err error) {
	e := o.conns
	end := min(cp.Sequence+tailPart, e.Stream.Last)
	part := splitTail(*cp, tail, end)
	if part.doubtful != 0 {
		return nil, ambiguousTail(o.conns, *cp, part.doubtful)
	}
	advance := checkpoint.Advance{Position: cp.Position, Sequence: end, MessageID: &part.lastID, Confirm: cp.Confirmed}
	without, items, err := o.findStoredRows(ctx, part.candidates)
	if err != nil {
		return nil, err
	}
	err = o.recordOrHold(ctx, items, func(outcomes checkpoint.Outcomes) (checkpoint.Recorded, error) {
		return e.DB.Store.Advance(ctx, advance, outcomes)
	})
	if err == nil {
		cp.Sequence = end
		cp.MessageID = part.lastID
	}
	return without, err
}

// tailVerdict describes messages after the checkpoint for a start that has no slot to match them with.
type tailVerdict struct {
	// candidates are the messages that can belong to rows.
	candidates []window.Message
	// lastID is the id of the message at the part's end, or empty if that is gone.
	lastID string
	// doubtful is the first sequence whose message is gone and may have been an event, or 0.
	doubtful uint64
}

// splitTail judges the messages up to the sequence end. One that is gone may have been an event that was stored and not recorded.
// After a clean stop there was no such event, so it was somebody else's.
func splitTail(cp record.Checkpoint, tail []window.Message, end uint64) (verdict tailVerdict) {
	for _, m := range tail {
		switch {
		case m.Gone && !transit.StoppedCleanly(cp):
			return tailVerdict{doubtful: m.Sequence}
		case m.Gone:
			continue
		case m.Other == "":
			verdict.candidates = append(verdict.candidates, m)
		}
		if m.Sequence == end {
			verdict.lastID = m.ID
		}
	}
	return verdict
}

// ambiguousTail returns the operator's choice if a message is gone that may have been an event: without the
// slot, nothing shows which one it was.
func ambiguousTail(e *endpoints.Conns, cp record.Checkpoint, sequence uint64) error {
	return &fault.Error{What: fmt.Sprintf("message %d of stream %s, after the checkpoint at %d, is gone, and so is the slot that it could be matched with: it isn't known which events are stored",
		sequence, e.Stream.Name, cp.Sequence),
		Remedy: "run `outbox-relay adopt --stream-end`: the relay then publishes all pending rows, so first mark those that you know were delivered"}
}

// recordUnmatched marks the rows of messages that belong to no event of the slot as published: they were
// published from the table. It returns the messages that have no row either.
func (o *opening) recordUnmatched(ctx context.Context, messages []window.Message) ([]window.Message, error) {
	if len(messages) == 0 {
		return messages, nil
	}
	without, items, err := o.findStoredRows(ctx, messages)
	if err != nil {
		return nil, err
	}
	return without, o.recordStored(ctx, items)
}

// recordStored writes the outcomes of stored events to their rows, and leaves the checkpoint where it is.
func (o *opening) recordStored(ctx context.Context, items []tracker.Item) error {
	if len(items) == 0 {
		return nil
	}
	e := o.conns
	for _, it := range items {
		if o.from.Backlog != nil { // its snapshot is older than this record, so it still shows these rows as pending
			o.from.Backlog.Known[string(it.ID)] = true
		}
	}
	return o.recordOrHold(ctx, items, func(outcomes checkpoint.Outcomes) (checkpoint.Recorded, error) {
		return e.DB.Store.Record(ctx, outcomes)
	})
}

// findStoredRows returns the outcome "stored" for the row of each message, and lists the messages that belong to no
// row. It must come before the outcomes are written, which may delete the rows.
func (o *opening) findStoredRows(ctx context.Context, messages []window.Message) (without []window.Message, items []tracker.Item, err error) {
	messages, items = o.takeVersioned(messages, func(m window.Message) bool { return !m.Undone || isSwept(m) })
	verdicts, err := o.compareWithRows(ctx, messages)
	if err != nil {
		return nil, nil, err
	}
	for i, m := range flagUndone(messages, verdicts) {
		if verdicts[i].kind == sameAsRow {
			items = append(items, tracker.Item{ID: []byte(m.ID), Outcome: tracker.Stored, Sequence: m.Sequence, Version: verdicts[i].version})
		} else {
			without = append(without, m)
		}
	}
	return without, items, nil
}

// recordOrHold records the outcomes of these events with write. They become leftovers if Postgres refuses to change their table's
// rows, or if a lock stays out of reach. No message marks its row a second time.
func (o *opening) recordOrHold(ctx context.Context, items []tracker.Item, write func(checkpoint.Outcomes) (checkpoint.Recorded, error)) error {
	items = slices.DeleteFunc(slices.Clone(items), func(item tracker.Item) bool { return o.marked.Has(item.Sequence) })
	for held := (checkpoint.Tables{}); ; {
		err := postgres.RetryLocked(ctx, postgres.CheckLockLimit, func() error {
			_, err := write(checkpoint.Outcomes{Items: items, Hold: held})
			return err
		})
		table, refused := errclass.RefusingTable(err)
		if held[table] || !refused && !postgres.IsLockConflict(err) {
			return err
		}
		if refused {
			o.conns.Report.RowsRefused(err)
		}
		held[table] = true
	}
}
