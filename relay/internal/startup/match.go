package startup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/sink/window"
)

// match finds out which of the next events the stream already has, and keeps the result in o.from.found.
// The next events are those that the slot gives after the checkpoint. If a batch from the table was not
// finished, they are the rest of that batch: nothing else was sent while it was under way. end is where WAL
// ended once this relay held the slot; no earlier session can have sent anything after it.
func (o *opening) match(ctx context.Context, end pglogrepl.LSN) error {
	e, from := o.conns, &o.from
	cp := &from.Checkpoint
	bound := cp.Bound
	unfinished := len(from.Batch.Left())
	if unfinished > 0 {
		bound = min(bound, unfinished)
	}
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	cp.Foreign = cp.Foreign || facts.HasRegularPublisher()
	// A message that is gone can be another publisher's if one was seen, or if the stream has a subject for one.
	hasOthers := cp.Foreign || cp.Others != "" || e.Stream.SharedSubject != ""
	from.Found, err = e.Client.MatchTail(ctx, e.Stream, cp.Sequence, hasOthers, bound, func(tail []window.Message) (window.Events, error) {
		e.Report.Log.Info("matching the stream with the slot", "messages", e.Stream.Last-cp.Sequence)
		if err := o.markUndone(tail); err != nil {
			return window.Events{}, err
		}
		if unfinished > 0 {
			return readBatchEvents(ctx, e.DB, from.Batch, o.origin())
		}
		c := &collector{after: cp.Position, left: o.plan.Left, since: o.serverStart(), origin: o.origin(), columns: e.DB.Table.Columns,
			limit: max(bound, len(tail)), enough: window.AllFound(tail)}
		lacksEvents := func() bool { return len(c.events.IDs) < min(bound, countSlotMessages(tail)) }
		err := o.readAhead(ctx, &lookahead{end: end, visit: c.addEvent, lacksEvents: lacksEvents})
		return c.events, err
	})
	if rival := o.checkRivals(ctx, from.Found); rival != nil {
		return rival
	}
	o.reportNamesakes(from.Found.Namesakes)
	if err == nil {
		from.Found.Unmatched, err = o.recordLanded(ctx, from.Found.Unmatched)
	}
	// Only a restore or a failover puts events of the slot after a batch that isn't finished.
	if unfinished > 0 && slices.ContainsFunc(from.Found.Unmatched, func(m window.Message) bool { return m.Commit != 0 && !m.Undone }) {
		from.Unmatched = map[string]window.Message{}
	}
	if from.Unmatched != nil { // the slot may deliver their events again
		for _, m := range from.Found.Unmatched {
			if !m.Undone {
				from.Unmatched[m.ID] = m
			}
		}
	}
	if err == nil {
		from.Found.Unmatched, err = o.recordSwept(ctx, from.Found.Unmatched)
	}
	if err == nil && (cp.Phase == record.Backfilling || unfinished > 0) {
		from.Found.Unmatched, err = o.recordUnmatched(ctx, from.Found.Unmatched)
	}
	cp.Foreign = o.reportUnmatched(from.Found, cp.Phase == record.Backfilling) || cp.Foreign
	if others := from.Found.Others; others.Messages > 0 {
		e.Report.OtherMessages(others)
		cp.Others = others.Subject
	}
	if err == nil && o.hasFoundPublisher() {
		err = facts.NotePublisher(ctx, cp.Sequence, e.Stream.Last)
	}
	from.HasRegularPublisher = facts.HasRegularPublisher()
	cp.Foreign = cp.Foreign || from.HasRegularPublisher
	return o.explainAmbiguous(ctx, err)
}

// countSlotMessages returns how many of the messages can be those of events in the slot.
func countSlotMessages(tail []window.Message) (n int) {
	for _, m := range tail {
		if m.Gone || m.Commit != 0 && !m.Undone {
			n++
		}
	}
	return n
}

// hasFoundPublisher reports whether matching has found messages that no failover or restore of this outbox explains.
func (o *opening) hasFoundPublisher() bool {
	found := o.from.Found
	return found.Lost > 0 && o.plan.Left == 0 || found.Others.Messages > 0 && o.conns.Stream.RemovesConsumed ||
		slices.ContainsFunc(found.Unmatched, func(m window.Message) bool { return !o.isFromTwin(m) })
}

// recordLanded marks the rows of events as published that had failed, and whose messages are in the stream all
// the same: a copy can take long on its way. A parked event without a row stays parked. It returns the other messages.
func (o *opening) recordLanded(ctx context.Context, messages []window.Message) (others []window.Message, err error) {
	stored, err := o.compareWithRows(ctx, messages)
	if err != nil {
		return nil, err
	}
	sequences := map[string]uint64{}
	for _, m := range messages {
		if _, agrees := stored[m.ID]; agrees && !m.Undone && !o.marked.Has(m.Sequence) {
			sequences[m.ID] = m.Sequence
		}
	}
	landed, err := o.markLanded(ctx, sequences)
	if err != nil {
		return nil, err
	}
	for _, id := range landed {
		o.conns.Report.Log.Warn("parked event found in the stream: its row is published now", "id", id)
	}
	return slices.DeleteFunc(messages, func(m window.Message) bool { return !m.Undone && slices.Contains(landed, m.ID) }), nil
}

// markLanded marks the failed rows among those of these messages, which are given by id and sequence. If the relay follows rows,
// the same transaction lists the sequences, so that no later start marks a row again.
func (o *opening) markLanded(ctx context.Context, sequences map[string]uint64) (landed []string, err error) {
	db, ids := o.conns.DB, slices.Sorted(maps.Keys(sequences))
	if len(ids) == 0 || !db.Table.Columns.FollowsRows {
		return db.Store.Landed(ctx, ids)
	}
	err = pgx.BeginFunc(ctx, db.SQL, func(pgx.Tx) error {
		if landed, err = db.Store.Landed(ctx, ids); err != nil || len(landed) == 0 {
			return err
		}
		var marked []uint64
		for _, id := range landed {
			marked = append(marked, sequences[id])
		}
		return rowread.AddMarked(ctx, db.SQL, db.Table, marked)
	})
	return landed, err
}

// reopenBacklog opens the backlog if a backfill is to be done and there is no complete list of its rows. A
// new slot comes with a snapshot that separates the backlog from the slot's events. That snapshot is
// gone here, so the table is read now, and a lookahead finds out which of the pending rows it delivers
// by itself.
func (o *opening) reopenBacklog(ctx context.Context) error {
	e, from := o.conns, &o.from
	if o.plan.Missed != "" || o.plan.Checkpoint.Bound > 0 || from.Confirmed > o.createdAt {
		// The snapshot is that of this relay's new slot. Since then the publication has changed, another relay has begun, or
		// the slot has skipped events.
		from.Backlog.Close()
		from.Backlog = nil
	}
	if from.Checkpoint.Phase != record.Backfilling || from.Backlog != nil {
		return nil
	}
	if o.plan.Missed == "" {
		if _, listed, err := e.DB.Store.BacklogLeft(ctx); err != nil || listed {
			return err
		}
	}
	var err error
	if from.Backlog, err = o.openBacklog(ctx); err != nil {
		return err
	}
	return o.leaveToSlot(ctx, from.Backlog)
}

// leaveToSlot takes the snapshot of a backlog, and excludes the rows that the slot or an unfinished batch delivers.
func (o *opening) leaveToSlot(ctx context.Context, backlog *outbox.Backlog) error {
	e, from := o.conns, &o.from
	// The snapshot comes first and the end of WAL second, so the lookahead covers everything that
	// the snapshot sees.
	if _, err := backlog.Snapshot(ctx); err != nil { // taken now: the end of WAL is past all that it sees
		return err
	}
	now, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return err
	}
	leaveToBatch(backlog, from.Batch, e.DB.Table.Mode)
	rows := &slotRows{after: from.Checkpoint.Position, known: backlog.Known, retried: backlog.Retried}
	if err := o.readAhead(ctx, &lookahead{end: now.WALEnd, visit: rows.addRow}); err != nil {
		return err
	}
	e.Report.Log.Info("checked which rows the slot will deliver", "rows", len(rows.known)+len(rows.retried), "lsn", now.WALEnd.String())
	return nil
}

// leaveToBatch excludes from the backlog the rows of a batch that was announced and is still to be
// finished. With OUTBOX_AFTER_PUBLISH=keep published rows aren't marked, so the backlog continues after
// the last id of that batch.
func leaveToBatch(backlog *outbox.Backlog, b record.TableBatch, mode outbox.Mode) {
	if b.Source != record.Replay {
		for _, id := range b.Left() {
			backlog.Known[id] = true
		}
	}
	if mode == outbox.Keep && b.Source == record.Backfill {
		backlog.After = b.IDs[len(b.IDs)-1]
	}
}

// reportUnmatched reports messages in the stream that belong to no event. It returns whether they count as
// foreign, so that gone messages can't be attributed to events any more. countFromTable says that rows are
// published from the table, whose messages can outlive their rows. A message whose transaction this server has is an event
// also without a row: outbox_emit makes none.
//
// After a failover that lost transactions, such messages are events that the database no longer has. Nobody
// can take them back: consumers may have acted on them.
func (o *opening) reportUnmatched(found window.Found, fromTable bool) (foreign bool) {
	if o.plan.Left != 0 || fromTable {
		found.Unmatched = slices.DeleteFunc(slices.Clone(found.Unmatched), func(m window.Message) bool { return m.Commit != 0 && !m.Undone })
	}
	report, n := o.conns.Report, len(found.Unmatched)+found.Lost
	if n == 0 {
		return false
	}
	identified := !slices.ContainsFunc(found.Unmatched, func(m window.Message) bool { return m.ID == "" })
	switch {
	case o.plan.Left != 0:
	case fromTable && o.conns.DB.Table.Mode == outbox.Delete && found.Lost == 0 && identified:
		report.Log.Info("stream contains messages without a row: the application deleted it, or it was removed after publishing", "messages", n)
		return false
	default:
		report.ForeignMessages(n)
		return true
	}
	report.Metrics.Stream.Phantoms.Add(float64(n))
	for some := range slices.Chunk(found.Unmatched, 100) {
		var ids []string
		for _, m := range some {
			ids = append(ids, m.ID)
		}
		report.Log.Error("stream contains events from transactions lost in a failover or restore",
			"messages", len(some), "first_sequence", some[0].Sequence, "last_sequence", some[len(some)-1].Sequence, "ids", ids,
			"remedy", "set synchronized_standby_slots, so that only what the standbys have is published; correct what consumers did with these events")
	}
	return true
}

// explainAmbiguous adds the operator's choice to an *AmbiguousError. It first records that foreign messages
// were seen: otherwise the next start could be sure of what this one was in doubt about.
func (o *opening) explainAmbiguous(ctx context.Context, err error) error {
	var ambiguous *window.AmbiguousError
	if !errors.As(err, &ambiguous) {
		return err
	}
	e := o.conns
	if noted := e.DB.Store.NoteForeign(ctx); noted != nil {
		return noted
	}
	return &fault.Error{What: err.Error(), Cause: err,
		Remedy: "if others publish to the stream, " + route.SetAny + "; otherwise run `outbox-relay adopt --stream-end`. " +
			fmt.Sprintf("Both lose nothing, and can repeat events after %s", o.from.Checkpoint.Position)}
}
