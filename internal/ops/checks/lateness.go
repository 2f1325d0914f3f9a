package checks

import (
	"context"
	"slices"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay"
	"outbox-relay/replication"
)

// latenessChecks ask for the evidence that the all-clear needs: the slot is complete, and its relay has found no event late.
var latenessChecks = []*Check{
	{Name: "slot_creation", Scope: EachStatus, needs: []string{"postgres.slot"}, causes: []string{reportCheck}, judge: withSlot(judgeSlotCreation)},
	{Name: "lateness", Scope: EachStatus, needs: []string{"postgres.slot", reportCheck}, causes: []string{reportCheck, "slot_creation", "not_advancing"},
		unread: latenessUnread, judge: withSlot(judgeLateness)},
}

const latenessUnread = "whether events are late was not checked"

// judgeSlotCreation reports the transaction for which a new slot waits.
func judgeSlotCreation(ctx context.Context, f *facts.Set, slot *replication.Slot) (Result, error) {
	if slot.Confirmed != 0 {
		return report(), nil
	}
	oldest, err := f.OldestTransaction(ctx)
	if oldest == nil {
		return report(), err
	}
	kind := problem.SlotAwaitsTransaction
	if oldest.IsPrepared() {
		kind = problem.SlotAwaitsPrepared
	}
	return reportAs(Fault, kind, &fault.Error{What: "no event is published until the slot is created, and that waits for " + oldest.String(),
		Remedy: oldest.AdviseEnding()}), nil
}

// judgeLateness reports a slot whose reader has said neither that it is late nor that it is on time.
func judgeLateness(ctx context.Context, f *facts.Set, slot *replication.Slot) (Result, error) {
	reported, err := f.Report(ctx)
	isMeasurement := func(p problem.Problem) bool { return p.Kind == problem.Late || p.Kind == problem.BulkUnderWay }
	if err != nil || !slot.Active || slices.ContainsFunc(reported.Problems, isMeasurement) {
		return report(), err
	}
	isOnTime, err := f.IsOnTime(ctx)
	if postgres.IsDenied(err) && reported.State == relay.Streaming { // the relay on this machine would have reported late events
		return report(), nil
	}
	if isOnTime || err != nil {
		return report(), err
	}
	return reportAs(Skipped, problem.NotChecked, &fault.Error{What: latenessUnread + ": the relay that holds the slot doesn't report that it is on time",
		Remedy: "see /readyz?verbose and the log of that relay: it may be starting, catching up after a start, waiting for Postgres, or of an older release"}), nil
}
