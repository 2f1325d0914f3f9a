package startup

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/sink/window"
)

// match finds out which of the next events the stream already has, and keeps the result in o.from.Found.
// The next events are those that the slot gives after the checkpoint. If a batch from the table was not
// finished, they are the rest of that batch: nothing else was sent while it was under way. end is where WAL
// ended once this relay held the slot; no earlier session can have sent anything after it.
func (o *opening) match(ctx context.Context, end pglogrepl.LSN) error {
	e := o.conns
	from := &o.from
	cp := &from.Checkpoint
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	from.Facts = facts.Facts
	cp.Foreign = cp.Foreign || facts.HasRegularPublisher()
	// A message that is gone can be another publisher's if one was seen, or if the stream has a subject for one.
	hasOthers := cp.Foreign || cp.Others != "" || e.Stream.SharedSubject != ""
	bound := limitUnrecorded(*cp, from.Batch)
	change := e.DB.Tables.Change()
	hasOtherEvents := mayHaveOtherEvents(change, *cp, from.Batch)
	from.Found, err = e.Client.MatchTail(ctx, e.Stream, cp.Sequence, hasOthers || hasOtherEvents, bound, func(tail []window.Message) (window.Events, error) {
		return o.listCandidates(ctx, tail, bound, end)
	})
	if rival := o.checkRivals(ctx, from.Found); rival != nil {
		return rival
	}
	if refusal := checkMatchAfterChange(change, *cp, from.Batch, o.plan.Left != 0, from.Found, err); refusal != nil {
		return recordRefusal(ctx, o.conns, refusal)
	}
	o.prepared.reusedIDs.warnOnce(e.Report, from.Found.Namesakes)
	if err == nil {
		err = o.recordRowsOfUnmatched(ctx)
	}
	if change.Messages {
		from.Found.Versions = nil
		from.Unmatched = withoutVersions(from.Unmatched)
	}
	isForeign, reportErr := newLineage(o.conns, o.slot.latest.claimed, o.plan).reportUnmatched(ctx, e, from.Found, cp.Phase == record.Backfilling)
	err = cmp.Or(err, reportErr)
	cp.Foreign = cp.Foreign || isForeign
	if others := from.Found.Others; others.Messages > 0 {
		e.Report.OtherMessages(others)
		cp.Others = others.Subject
	}
	if err == nil && newLineage(o.conns, o.slot.latest.claimed, o.plan).hasFoundPublisher(from.Found, e.Stream.RemovesConsumed) {
		err = facts.NotePublisher(ctx, cp.Sequence, e.Stream.Last)
	}
	from.HasRegularPublisher = facts.HasRegularPublisher()
	cp.Foreign = cp.Foreign || from.HasRegularPublisher
	return o.explainAmbiguous(ctx, err)
}

// limitUnrecorded returns how many events an earlier session can have stored after the checkpoint.
func limitUnrecorded(cp record.Checkpoint, batch record.TableBatch) int {
	if left := len(batch.Left()); left > 0 {
		return min(cp.Bound, left)
	}
	return cp.Bound
}

// listCandidates returns the events that the messages after the checkpoint can belong to. It flags the messages whose
// transactions a failover has undone, for the caller that owns them.
func (o *opening) listCandidates(ctx context.Context, tail []window.Message, bound int, end pglogrepl.LSN) (events window.Events, err error) {
	e := o.conns
	cp := o.from.Checkpoint
	e.Report.Log.Info("matching the stream with the slot", "messages", e.Stream.Last-cp.Sequence)
	if err := markUndone(tail, e.System, originOf(o.conns, o.slot.latest.claimed)); err != nil {
		return events, err
	}
	lineage := newLineage(o.conns, o.slot.latest.claimed, o.plan)
	if len(o.from.Batch.Left()) > 0 {
		events, err = readBatchEvents(ctx, e.DB, o.from.Batch, lineage.origin)
	} else {
		c := &collector{after: cp.Position, left: o.plan.Left, since: lineage.restartedAt, origin: lineage.origin, columns: e.DB.Table.Columns,
			limit: max(bound, len(tail)), enough: window.AllFound(tail)}
		lacksEvents := func() bool { return len(c.events.IDs) < min(bound, countSlotMessages(tail)) }
		err = o.slot.readAhead(ctx, o.from.Checkpoint, &lookahead{end: end, visit: c.addEvent, lacksEvents: lacksEvents})
		events = c.events
	}
	if e.DB.Tables.Change().Messages {
		events = withoutContent(events, lineage.mayBeRestored())
	}
	return events, err
}

// recordRowsOfUnmatched marks the rows of messages that belong to no candidate, and takes these messages out of o.from.Found.
// It keeps those in o.from.Unmatched whose events the slot may still deliver.
func (o *opening) recordRowsOfUnmatched(ctx context.Context) error {
	from := &o.from
	hasBatch := len(from.Batch.Left()) > 0
	unmatched, err := o.rows.recordLanded(ctx, from.Found.Unmatched)
	from.Unmatched = selectRedeliverable(unmatched, o.plan.Left != 0, hasBatch)
	if err == nil {
		unmatched, err = o.rows.recordSwept(ctx, unmatched)
	}
	if err == nil && (from.Checkpoint.Phase == record.Backfilling || hasBatch) {
		unmatched, err = o.rows.recordUnmatched(ctx, unmatched)
	}
	from.Found.Unmatched = unmatched
	return err
}

// countSlotMessages returns how many of the messages can be those of events in the slot.
func countSlotMessages(tail []window.Message) (n int) {
	for _, m := range tail {
		if m.Gone || isFromSurvivingCommit(m) {
			n++
		}
	}
	return n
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
