package checks

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay"
	"outbox-relay/replication"
)

var slotChecks = []*Check{
	{Name: "slot", Scope: EachStatus, Kind: problem.SlotUnusable, needs: []string{"migrations"}, judge: judgeSlot},
	{Name: "slot_wal", Scope: EachSurvey, Kind: problem.SlotAtRisk, needs: []string{"slot"}, judge: withSlot(judgeSlotWAL)},
	{Name: "slot_reader", Scope: EachStatus, Kind: problem.NoRelay, needs: []string{"slot"}, judge: withSlot(judgeSlotReader)},
	{Name: "slot_failover", needs: []string{"slot"}, judge: withSlot(judgeSlotFailover)},
	{Name: "checkpoint", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"migrations", "replication"}, unread: startUnread,
		judge: judgeCheckpoint},
	{Name: "publication_state", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"checkpoint", "start"}, unread: startUnread,
		judge: judgePublicationState},
}

const noSlot = "there is no slot"

// decideInPostgres returns the decision of a start without regard to the stream, which the checks of NATS judge.
func decideInPostgres(start recovery.Facts) (recovery.Plan, error) {
	if start.Checkpoint != nil {
		start.Outbox.Stream = start.Checkpoint.Stream
	}
	return recovery.Decide(start)
}

// checkSlotOwner returns a fault if no relay of this database can use the slot.
func checkSlotOwner(ctx context.Context, f *facts.Set) error {
	slot, err := f.Slot(ctx)
	if err != nil || slot == nil {
		return err
	}
	server, err := f.Postgres(ctx)
	if err != nil {
		return err
	}
	return slot.Check(server.Database)
}

func judgeSlot(ctx context.Context, f *facts.Set) (Result, error) {
	if err := checkSlotOwner(ctx, f); err != nil {
		return sortError(err, "")
	}
	start, err := f.Start(ctx)
	if refusal, isRefused := errors.AsType[*fault.Error](err); isRefused {
		return reportAs(Fault, problem.StartRefused, refusal), nil
	}
	if err != nil {
		return Result{}, err
	}
	slot, err := f.Slot(ctx)
	return judgeSlotByPlan(slot, start), err
}

func judgeSlotByPlan(slot *replication.Slot, start recovery.Facts) Result {
	const recreate = "start the relay: it publishes the missed events from the table, except those without a row"
	plan, refusal := decideInPostgres(start)
	switch {
	case slot != nil && !slot.Lost() && start.Checkpoint != nil:
		return pass("%s (%s), confirmed up to %s", slot.Name, slot.Plugin, slot.Confirmed)
	case refusal != nil:
		return report(fault.Of(refusal))
	case plan.Action == recovery.Recreate && slot == nil:
		return report(&fault.Error{What: "the slot is gone: events committed since then are only in the table", Remedy: recreate})
	case plan.Action == recovery.Recreate:
		remedy, sql := preventInvalidation(slot.Invalidation)
		return report(&fault.Error{What: "the slot is lost: " + replication.Why(slot.Invalidation), Remedy: remedy + ", and " + recreate, SQL: sql})
	}
	// A first run is no fault for doctor, but until then no event is published.
	absent := &fault.Error{What: "the slot does not exist: no relay has run yet", Remedy: "start a relay: `outbox-relay run` creates the slot"}
	if start.Checkpoint != nil {
		absent = &fault.Error{What: "the slot is not created yet", Remedy: "creating it waits for open transactions: see the relay's log, or start the relay"}
	}
	return reportAs(OK, problem.SlotUnusable, absent).withNote("%s does not exist", start.Outbox.Slot).withObstacle(noSlot)
}

// withSlot returns a judge of a slot that exists.
func withSlot(decide func(context.Context, *facts.Set, *replication.Slot) (Result, error)) judge {
	return func(ctx context.Context, f *facts.Set) (Result, error) {
		slot, err := f.Slot(ctx)
		if err != nil || slot == nil {
			return skip(noSlot), err
		}
		return decide(ctx, f, slot)
	}
}

// judgeSlotWAL reports a slot that has used over half of its limit, or that keeps much WAL for an open transaction. Its statement
// at least doubles the limit.
func judgeSlotWAL(ctx context.Context, f *facts.Set, slot *replication.Slot) (Result, error) {
	const muchWAL = 1 << 30
	wal := figure.SlotWAL(slot.WALStatus, slot.Held(), slot.SafeWALSize)
	isAtRisk := slot.SafeWALSize != nil && (*slot.SafeWALSize < slot.Held() || slot.WALStatus == "unreserved")
	if !isAtRisk && slot.Held() < muchWAL {
		return pass("%s", wal), nil
	}
	holder := findWALHolder(ctx, f, slot)
	finding := &fault.Error{What: wal}
	if holder != nil {
		finding.What += "; most of it is probably kept for " + holder.String()
		finding.Remedy = "the relay can't free this WAL before that transaction ends: " + holder.AdviseEnding()
	}
	switch {
	case !isAtRisk && holder == nil:
		return pass("%s", wal), nil
	case !isAtRisk:
		return report(finding), nil
	case holder != nil:
		finding.Remedy = "as a superuser, raise max_slot_wal_keep_size to gain time; " + finding.Remedy
	}
	megabytes := 2*(slot.Held()+max(0, *slot.SafeWALSize))>>20 + 1
	finding.What = "the slot may be lost soon: " + finding.What
	finding.SQL = fmt.Sprintf("ALTER SYSTEM SET max_slot_wal_keep_size = '%dMB'; SELECT pg_reload_conf()", megabytes)
	return report(finding), nil
}

// findWALHolder returns the oldest open transaction if the relay has confirmed most of the slot's WAL, and otherwise nil. A slot keeps
// all WAL since the first write of each open transaction.
func findWALHolder(ctx context.Context, f *facts.Set, slot *replication.Slot) *postgres.OpenTransaction {
	if slot.Lag() > slot.Held()/2 {
		return nil
	}
	oldest, _ := f.OldestTransaction(ctx) // the finding stands without its cause
	return oldest
}

func judgeSlotReader(ctx context.Context, f *facts.Set, slot *replication.Slot) (Result, error) {
	if slot.Active && slot.Confirmed == 0 {
		return pass("a relay is creating it (walsender %d)", slot.Reader.PID), nil
	}
	if slot.Active {
		return pass("a relay reads from it (walsender %d), %s behind", slot.Reader.PID, figure.Size(slot.Lag())), nil
	}
	progress, err := f.Progress(ctx)
	if err != nil {
		return Result{}, err
	}
	idle := &fault.Error{What: "no relay reads from the slot: Postgres keeps " + figure.Size(slot.Held()) + " of WAL for it, and more every second"}
	own, err := f.Report(ctx)
	switch {
	case own.State == relay.Halted:
		idle.Remedy = problem.Halted.Remedy
	case own.State == relay.Starting:
		idle.Remedy = "the relay on this machine is trying to start: fix the cause that it reports"
	case own.FailedStart != nil:
		idle = own.FailedStart.Fault()
		idle.What = "no relay reads from the slot: a relay that can't start reports: " + idle.What
	case seemsAbandoned(slot, progress):
		idle.Remedy = "start a relay; if it is retired for good, " + fault.RemoveRelay
	}
	return report(idle), err
}

// seemsAbandoned reports whether no relay has written the checkpoint or held the slot for a day. An unknown time counts as long ago.
func seemsAbandoned(slot *replication.Slot, progress checkpoint.Progress) bool {
	yesterday := progress.At.Add(-24 * time.Hour)
	return (progress.Checkpoint == nil || progress.Checkpoint.UpdatedAt.Before(yesterday)) &&
		(slot.InactiveSince == nil || slot.InactiveSince.Before(yesterday))
}

// judgeSlotFailover checks whether standbys get a copy of the slot.
func judgeSlotFailover(ctx context.Context, f *facts.Set, slot *replication.Slot) (Result, error) {
	p, err := f.Postgres(ctx)
	switch {
	case err != nil:
		return Result{}, err
	case slot.Failover == nil:
		return pass("this version of Postgres can't fail over slots: after a promotion, pending events are published from the table"), nil
	case *slot.Failover:
		return pass("a standby with sync_replication_slots has a copy"), nil
	}
	return advise(&fault.Error{What: "no standby gets a copy of the slot: after a promotion, pending events are published from the table",
		Remedy: "stop the relay, and run this on a replication connection:",
		Shell: fmt.Sprintf(`PGDATABASE=%s psql -h %s -p %d -U %s -d replication=database -c 'ALTER_REPLICATION_SLOT %s (FAILOVER true)'`,
			quote.Shell(p.Database), quote.Shell(p.Config.Host), p.Config.Port, quote.Shell(p.Config.User), slot.Name)}), nil
}

func judgeCheckpoint(ctx context.Context, f *facts.Set) (Result, error) {
	start, err := f.Start(ctx)
	if err != nil || checkSlotOwner(ctx, f) != nil {
		return skip("postgres.slot has failed"), nil
	}
	plan, refusal := decideInPostgres(start)
	cp := start.Checkpoint
	if refusal != nil {
		return report(fault.Of(refusal)), nil
	}
	switch err := checkSource(ctx, f); {
	case err != nil:
		return sortError(err, "")
	case plan.Missed != "":
		return adviseStart(plan.Missed), nil
	case cp == nil:
		return pass("none: no relay has run yet; the first run creates it and the slot"), nil
	}
	if !f.HasRunningRelay(ctx) {
		// Without it, the decision had to assume that this is the checkpoint's cluster.
		if _, err := f.System(ctx); err != nil {
			return Result{}, &fault.Error{What: fault.Of(err).What, Remedy: "run `outbox-relay doctor` as the relay's role"}
		}
	}
	return pass("%s, at %s/%d, %s", cp.Phase, cp.Position.Commit, cp.Position.Number(), figure.Place(cp.Stream, fmt.Sprint(cp.Sequence))), nil
}

// checkSource returns the fault with which a start would refuse to choose the source. A running relay has recorded its choice.
func checkSource(ctx context.Context, f *facts.Set) error {
	if f.HasRunningRelay(ctx) {
		return nil
	}
	if system, _ := f.System(ctx); system.ID == "" { // the check "replication" reports why
		return nil
	}
	_, err := facts.Ask(ctx, f, func(ctx context.Context, _ *pgx.Conn) (struct{}, error) {
		return struct{}{}, f.Examination.CheckSource(ctx)
	})
	return err
}

// adviseStart warns of missed events that the next start recovers by itself.
func adviseStart(missed string) Result {
	return advise(&fault.Error{What: missed, Remedy: "start the relay: it publishes the missed events from the table, or again from the slot"})
}

// judgePublicationState reports only what the publication adds to the decision of a start.
func judgePublicationState(ctx context.Context, f *facts.Set) (Result, error) {
	start, err := f.Start(ctx)
	if err != nil || start.Checkpoint == nil || start.Checkpoint.Phase == record.Creating {
		return pass("no checkpoint refers to the publication yet"), err
	}
	before, _ := decideInPostgres(start) // the check of the checkpoint has passed
	start, err = f.StartWithPublication(ctx)
	if err != nil {
		return sortError(err, "")
	}
	plan, refusal := decideInPostgres(start)
	if refusal == nil && plan.Missed != before.Missed {
		return adviseStart(plan.Missed), nil
	}
	return reportRefusal(refusal, "unchanged since the checkpoint was written"), nil
}
