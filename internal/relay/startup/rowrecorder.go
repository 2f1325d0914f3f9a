package startup

import (
	"context"
	"fmt"
	"slices"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/sink/window"
)

// rowRecorder marks rows as published if a start finds their messages in the stream, and the slot doesn't deliver their events.
type rowRecorder struct {
	conns *endpoints.Conns
	// origin identifies this outbox in its messages.
	origin string
	// marked has the sequences of the messages whose rows were marked before this recorder was made.
	marked rowread.Marked
	// backlog is the snapshot of a slot that this start has created, or nil. Marked rows are excluded from this backlog.
	backlog   *outbox.Backlog
	reusedIDs reusedIDLog
}

// loadRowRecorder returns a rowRecorder. The caller must have claimed cp.
func loadRowRecorder(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint, backlog *outbox.Backlog, reusedIDs reusedIDLog) (rowRecorder, error) {
	marked, err := readMarked(ctx, e)
	return rowRecorder{conns: e, origin: originOf(e, cp), marked: marked, backlog: backlog, reusedIDs: reusedIDs}, err
}

// recordUnmatched marks the rows of messages that belong to no event of the slot as published: they were
// published from the table. It returns the messages that have no row either.
func (r rowRecorder) recordUnmatched(ctx context.Context, messages []window.Message) ([]window.Message, error) {
	if len(messages) == 0 {
		return messages, nil
	}
	without, items, err := r.findStoredRows(ctx, messages)
	if err != nil {
		return nil, err
	}
	return without, r.recordStored(ctx, items)
}

// recordSwept picks the messages that came from a sweep, the relay's periodic search for pending rows. It marks their rows as
// published, since a failover or restore may have made those rows pending again. It returns all other messages.
func (r rowRecorder) recordSwept(ctx context.Context, messages []window.Message) ([]window.Message, error) {
	others, items := r.takeVersioned(messages, isSwept)
	return others, r.recordStored(ctx, items)
}

// recordStored writes the outcomes of stored events to their rows, and leaves the checkpoint where it is.
func (r rowRecorder) recordStored(ctx context.Context, items []tracker.Item) error {
	if len(items) == 0 {
		return nil
	}
	e := r.conns
	for _, it := range items {
		if r.backlog != nil { // its snapshot is older than this record, so it still shows these rows as pending
			r.backlog.Known[string(it.ID)] = true
		}
	}
	return r.recordOrHold(ctx, items, func(outcomes checkpoint.Outcomes) (checkpoint.Recorded, error) {
		return e.DB.Store.Record(ctx, outcomes)
	})
}

// findStoredRows returns the outcome "stored" for the row of each message, and lists the messages that belong to no
// row. It must come before the outcomes are written, which may delete the rows.
func (r rowRecorder) findStoredRows(ctx context.Context, messages []window.Message) (without []window.Message, items []tracker.Item, err error) {
	messages, items = r.takeVersioned(messages, func(m window.Message) bool { return !m.Undone || isSwept(m) })
	verdicts, err := r.compareWithRows(ctx, messages)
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

// takeVersioned picks the messages that come from this outbox, carry a row version, and satisfy isWanted. It turns each into a
// tracker.Item, with which the caller can mark the row as published. It also returns the messages that it didn't pick.
//
// The rows needn't be read here: the statement that marks them skips any row whose version differs from the message's.
func (r rowRecorder) takeVersioned(messages []window.Message, isWanted func(window.Message) bool) (others []window.Message, items []tracker.Item) {
	if !r.conns.DB.Table.Columns.FollowsRows {
		return messages, nil
	}
	for _, m := range messages {
		id, _ := sweep.RowID(m.ID)
		if m.Version == (rowversion.Digest{}) || m.Origin != r.origin || !isWanted(m) || !r.conns.DB.CanBeID(id) {
			others = append(others, m)
			continue
		}
		items = append(items, tracker.Item{ID: []byte(id), Outcome: tracker.Stored, Sequence: m.Sequence, Version: rowversion.Version{Digest: m.Version}})
	}
	return others, items
}

// compareWithRows compares each message with the row of the same id, and warns of those that differ.
func (r rowRecorder) compareWithRows(ctx context.Context, messages []window.Message) ([]rowVerdict, error) {
	var ids, differing []string
	for _, m := range messages {
		if !m.Undone && r.conns.DB.CanBeID(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	rows, err := readRowEvidence(ctx, r.conns.DB, ids, r.origin)
	if err != nil {
		return nil, fmt.Errorf("find out which pending rows are in the stream: %w", err)
	}
	verdicts := judgeByRows(messages, rows, r.origin)
	for i, verdict := range verdicts {
		if verdict.kind == differsFromRow {
			differing = append(differing, messages[i].ID)
		}
	}
	r.reusedIDs.warnOnce(r.conns.Report, differing)
	return verdicts, nil
}

// recordOrHold records the outcomes of these events with write. They become leftovers if Postgres refuses to change their table's
// rows, or if a lock stays out of reach. No message marks its row a second time.
func (r rowRecorder) recordOrHold(ctx context.Context, items []tracker.Item, write func(checkpoint.Outcomes) (checkpoint.Recorded, error)) error {
	items = slices.DeleteFunc(slices.Clone(items), func(item tracker.Item) bool { return r.marked.Has(item.Sequence) })
	for held := (checkpoint.Tables{}); ; {
		err := postgres.RetryLocked(ctx, postgres.CheckLockLimit, func() error {
			_, err := write(checkpoint.Outcomes{Items: items, AsLeftovers: held})
			return err
		})
		table, refused := errclass.RefusingTable(err)
		if held[table] || !refused && !postgres.IsLockConflict(err) {
			return err
		}
		if refused {
			r.conns.Report.RowsRefused(err)
		}
		held[table] = true
	}
}
