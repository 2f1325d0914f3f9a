package startup

import (
	"context"
	"errors"
	"fmt"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/audit"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// matching is the result of match. Its fields become those of Point, which explains them.
type matching struct {
	// checkpoint is the acquired one, updated with the other publishers that the stream has shown.
	checkpoint record.Checkpoint
	found      window.Found
	// redeliverable becomes Point.Unmatched.
	redeliverable       map[string]window.Message
	replacements        []record.Message
	postponesRefill     bool
	facts               provenance.Facts
	resending           audit.Resending
	isNewcomer          bool
	hasRegularPublisher bool
	takesOver           bool
}

// match finds out which of the next events the stream already has. It also marks the rows of messages that belong to none of
// these events, such as those of a poller.
//
// If the stream has lost messages and has none of the next events, match begins the refill, and returns errclass.ErrRefillDue.
func match(ctx context.Context, e *endpoints.Conns, p preparation, a acquisition) (matching, error) {
	rows, err := loadRowRecorder(ctx, e, a.slot.latest.claimed, p.created.backlog, p.reusedIDs)
	if err != nil {
		return matching{}, err
	}
	if e.Stream.Last > a.checkpoint.Sequence {
		if err := p.inspections.inspect(ctx, e, a.checkpoint); err != nil {
			return matching{}, err
		}
	}
	m, err := matchAfterCheckpoint(ctx, e, p, a, rows)
	if err != nil {
		return matching{}, err
	}
	if !a.loss.isEmpty() && m.found.Proved == 0 {
		return matching{}, beginRefillAtEnd(ctx, e, a)
	}
	if !usesAnyStream(e) {
		m.resending = describeResending(a, m, e.DB.Tables.Change().Events)
	}
	if recovery.FollowsCleanStop(m.checkpoint, m.found) {
		e.Client.AllLanded()
	}
	m.takesOver = takesOverStream(m.checkpoint)
	if m.takesOver && e.DB.Table.Mode != outbox.Keep {
		if err := rows.recordPredecessorsRows(ctx, m.checkpoint); err != nil {
			return matching{}, err
		}
	}
	return preventSecondMarks(ctx, e, m)
}

// matchAfterCheckpoint pairs the messages after the checkpoint with the next events. Those come from the slot. If a batch from
// the table was not finished, they are the rest of that batch: nothing else was sent while it was under way.
// An unfinished refill comes before both.
func matchAfterCheckpoint(ctx context.Context, e *endpoints.Conns, p preparation, a acquisition, rows rowRecorder) (matching, error) {
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return matching{}, err
	}
	m := matching{checkpoint: a.checkpoint, facts: facts.Facts}
	m.checkpoint.Foreign = m.checkpoint.Foreign || facts.HasRegularPublisher()
	change := e.DB.Tables.Change()

	// If pairing fails, its partial result is still checked and reported, since that can explain the failure.
	if checkpoint.IsRefilling(m.checkpoint) {
		err = m.pairDuringRefill(ctx, e, a)
	} else {
		m.found, err = pairWithEvents(ctx, e, a, m.checkpoint)
	}
	m.isNewcomer = !hasPublished(a.slot.latest.claimed, m.found) && !e.Stream.Owned
	if rival := checkRivals(ctx, e, a, m, p.arrivals); rival != nil {
		return matching{}, rival
	}
	if refusal := checkMatchAfterChange(change, m.checkpoint, a.batch, a.plan.Left != 0, m.found, err); refusal != nil {
		return matching{}, recordRefusal(ctx, e, refusal)
	}
	p.reusedIDs.warnOnce(e.Report, m.found.Namesakes)
	if err := a.lineage.recordLeftOver(ctx, e, m.found, err); err != nil {
		return matching{}, err
	}
	if err == nil {
		m.found.Unmatched, m.redeliverable, err = recordRowsOfUnmatched(ctx, rows, a, m.found.Unmatched)
	}
	m.checkpoint = reportOtherPublishers(e, a.lineage, m.checkpoint, m.found)
	if err != nil {
		return matching{}, explainAmbiguous(ctx, e, m.checkpoint, err)
	}

	if a.lineage.hasFoundPublisher(m.found, change, e.Stream.RemovesConsumed) {
		if err := facts.NotePublisher(ctx, m.checkpoint.Sequence, e.Stream.Last); err != nil {
			return matching{}, err
		}
	}
	m.hasRegularPublisher = facts.HasRegularPublisher()
	m.checkpoint.Foreign = m.checkpoint.Foreign || m.hasRegularPublisher
	if change.Messages {
		m.found.Versions = nil
		m.redeliverable = withoutVersions(m.redeliverable)
	}
	return m, nil
}

// pairWithEvents reads the messages after the checkpoint and the events that they can belong to, and pairs them.
func pairWithEvents(ctx context.Context, e *endpoints.Conns, a acquisition, cp record.Checkpoint) (window.Found, error) {
	bound := limitUnrecorded(cp, a.batch)
	return pairTail(ctx, e, a, cp, bound, func(tail []window.Message) (window.Events, error) { return listCandidates(ctx, e, a, tail, bound) })
}

// pairDuringRefill pairs the messages after the checkpoint with those of the refill.
//
// A relay that has lost the slot can still have stored the next events, just as the refill began. The session then records these
// events, and leaves the refill to the next one.
func (m *matching) pairDuringRefill(ctx context.Context, e *endpoints.Conns, a acquisition) (err error) {
	m.found, err = pairTail(ctx, e, a, m.checkpoint, len(a.refill.next), func(tail []window.Message) (window.Events, error) {
		m.replacements = a.refill.listReplacements(tail)
		return describeReplacements(m.replacements, a.lineage.Origin), nil
	})
	if err != nil || m.found.Proved > 0 || len(m.found.Unmatched) == 0 {
		return err
	}
	events, err := pairWithEvents(ctx, e, a, m.checkpoint)
	if err == nil && events.Proved > 0 {
		m.found = events
		m.replacements = nil
		m.postponesRefill = true
	}
	return err
}

// pairTail pairs the messages after the checkpoint with the first bound events that list returns.
func pairTail(ctx context.Context, e *endpoints.Conns, a acquisition, cp record.Checkpoint, bound int,
	list func(tail []window.Message) (window.Events, error)) (window.Found, error) {
	mayBeForeign := mayGoneMessageBeForeign(cp, e.Stream, e.DB.Tables.Change(), a.batch)
	return e.Client.MatchTail(ctx, a.loss.withoutLostEnd(e.Stream, cp), cp.Sequence, mayBeForeign, bound, list)
}

// mayGoneMessageBeForeign reports whether a consumed or expired message after the checkpoint can be anything but the next event.
// It can be another publisher's if one was seen, or if the stream has a subject for one.
func mayGoneMessageBeForeign(cp record.Checkpoint, stream sink.Stream, change tableset.Change, batch record.TableBatch) bool {
	hasOthers := cp.Foreign || cp.Others != "" || stream.SharedSubject != ""
	return hasOthers || mayHaveOtherEvents(change, cp, batch)
}

// reportOtherPublishers reports the messages that belong to no event. It returns the checkpoint with Foreign and Others updated.
func reportOtherPublishers(e *endpoints.Conns, l lineage, cp record.Checkpoint, found window.Found) record.Checkpoint {
	isForeign := l.reportUnmatched(e, found, cp.Phase == record.Backfilling)
	cp.Foreign = cp.Foreign || isForeign
	if found.Others.Messages > 0 {
		e.Report.OtherMessages(found.Others)
		cp.Others = found.Others.Subject
	}
	return cp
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
func listCandidates(ctx context.Context, e *endpoints.Conns, a acquisition, tail []window.Message, bound int) (events window.Events, err error) {
	cp := a.checkpoint
	e.Report.Log.Info("matching the stream with the slot", "messages", e.Stream.Last-cp.Sequence)
	lineage := a.lineage
	if err := markUndone(tail, e.System, lineage.Origin); err != nil {
		return events, err
	}
	if len(a.batch.Left()) > 0 {
		events, err = readBatchEvents(ctx, e.DB, a.batch, lineage.Origin)
	} else {
		c := &collector{after: cp.Position, left: a.plan.Left, since: lineage.restartedAt, origin: lineage.Origin, columns: e.DB.Table.Columns,
			followers: a.holds.Followers, limit: max(bound, len(tail)), enough: window.AllFound(tail)}
		lacksEvents := func() bool { return len(c.events.IDs) < min(bound, countSlotMessages(tail)) }
		err = a.slot.readAhead(ctx, cp, &lookahead{end: a.walEnd, visit: c.addEvent, lacksEvents: lacksEvents})
		events = c.events
	}
	if e.DB.Tables.Change().Messages {
		events = withoutContent(events, lineage.mayBeRestored())
	}
	return events, err
}

// recordRowsOfUnmatched marks the rows of messages that belong to no candidate, and returns the other messages as "rest".
// "redeliverable" has the messages whose events the slot may still deliver, by id.
func recordRowsOfUnmatched(ctx context.Context, rows rowRecorder, a acquisition,
	messages []window.Message) (rest []window.Message, redeliverable map[string]window.Message, err error) {
	hasBatch := len(a.batch.Left()) > 0
	rest, err = rows.recordLanded(ctx, messages)
	redeliverable = selectRedeliverable(rest, a.plan.Left != 0, hasBatch)
	if err == nil {
		rest, err = rows.recordSwept(ctx, rest)
	}
	if err == nil && (a.checkpoint.Phase == record.Backfilling || hasBatch) {
		rest, err = rows.recordUnmatched(ctx, rest)
	}
	return rest, redeliverable, err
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
func explainAmbiguous(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint, err error) error {
	var ambiguous *window.AmbiguousError
	if !errors.As(err, &ambiguous) {
		return err
	}
	if noted := e.DB.Store.NoteForeign(ctx); noted != nil {
		return noted
	}
	return &fault.Error{What: err.Error(), Cause: err,
		Remedy: "if others publish to the stream, " + route.SetAny + "; otherwise run `outbox-relay adopt --stream-end`. " +
			fmt.Sprintf("Both lose nothing, and can repeat events after %s", cp.Position)}
}
