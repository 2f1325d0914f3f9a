package ops

import (
	"context"
	"fmt"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/recovery"
	"outbox-relay/replication"
)

// slotChecks are the names of the checks of slot and checkpoint. The first four are about the slot.
var slotChecks = []string{"slot", "slot_wal", "slot_reader", "slot_failover", "checkpoint", "publication_state"}

// checkSlots reads the facts by which a start decides, and checks slot and checkpoint.
func (e *examination) checkSlots(ctx context.Context) {
	if !e.table {
		e.skip("the table differs from what migrate creates", slotChecks...)
		return
	}
	facts, err := e.Facts(ctx)
	if err == nil {
		e.inspection, err = e.newAdmin().newInspection(ctx, e.sql)
	}
	if !e.judge("slot", err) {
		e.skip("slot and checkpoint could not be read", slotChecks[1:]...)
		return
	}
	e.facts = &facts
	switch s := e.inspection.status; {
	case s.awaitsFirstRun():
		e.ok("slot", "%s does not exist", e.Config.Table.Slot)
		e.skip("there is no slot", slotChecks[1:4]...)
	case s.slot == nil || s.slot.Lost() || s.slotFault != nil:
		e.report(ctx, "slot", "")
		e.skip("the slot can't be used", slotChecks[1:4]...)
		if s.slotFault != nil { // nothing can be decided by another program's slot
			e.facts = nil
		}
	default:
		e.report(ctx, "slot", "%s (%s), confirmed up to %s", s.slot.Name, s.slot.Plugin, s.slot.Confirmed)
		e.report(ctx, "slot_wal", "%s", s.Slot.describeWAL())
		e.report(ctx, "slot_reader", "a relay reads from it (walsender %d), %s behind", s.slot.Reader.PID, size(s.slot.Lag()))
		e.checkFailover(s.slot)
	}
	e.checkCheckpoint(ctx)
}

// loosened returns the setting to change so that Postgres does not invalidate a slot again for that reason,
// which is one of pg_replication_slots.invalidation_reason. Servers older than 17 give none: there, it was
// the size of WAL.
func loosened(invalidation string) (remedy, sql string) {
	switch invalidation {
	case "idle_timeout":
		return "raise idle_replication_slot_timeout, or set it to 0", "ALTER SYSTEM SET idle_replication_slot_timeout = 0; SELECT pg_reload_conf()"
	case "", "wal_removed":
		return "raise max_slot_wal_keep_size", ""
	}
	return "see the log of Postgres", ""
}

// checkFailover checks whether standbys get a copy of the slot. Without one, a promotion loses the slot,
// and the relay publishes what is pending from the table.
func (e *examination) checkFailover(s *replication.Slot) {
	c := e.sql.Config()
	switch {
	case s.Failover == nil:
		e.ok("slot_failover", "this version of Postgres can't fail over slots: after a promotion, pending events are published from the table")
	case *s.Failover:
		e.ok("slot_failover", "a standby with sync_replication_slots has a copy")
	default:
		e.warn("slot_failover", &fault.Error{What: "no standby gets a copy of the slot: after a promotion, pending events are published from the table",
			Remedy: "stop the relay, and run this on a replication connection:",
			Shell: fmt.Sprintf(`PGDATABASE=%s psql -h %s -p %d -U %s -d replication=database -c 'ALTER_REPLICATION_SLOT %s (FAILOVER true)'`,
				quote.Shell(c.Database), quote.Shell(c.Host), c.Port, quote.Shell(c.User), e.Config.Table.Slot)})
	}
}

// ofPostgres leaves out of the facts what is about the stream, also which one is configured: the checks of
// NATS report that.
func ofPostgres(f recovery.Facts) recovery.Facts {
	if f.Stream = nil; f.Checkpoint != nil {
		f.Outbox.Stream = f.Checkpoint.Stream
	}
	return f
}

// checkCheckpoint asks recovery.Decide what a start of the relay would do: first by slot and checkpoint,
// and then also by the publication. So a fault is reported by the check that it belongs to.
func (e *examination) checkCheckpoint(ctx context.Context) {
	if e.facts == nil || e.system.ID == "" {
		e.skip("no slot or replication connection is available", "checkpoint", "publication_state")
		return
	}
	cp := e.facts.Checkpoint
	plan, err := recovery.Decide(ofPostgres(*e.facts))
	switch {
	case !e.judgeFixed("checkpoint", plan.Missed, err):
	case cp == nil:
		e.ok("checkpoint", "none: no relay has run yet; the first run creates it and the slot")
	default:
		e.report(ctx, "checkpoint", "%s, at %s/%d, %s", cp.Phase, cp.Position.Commit, cp.Position.Number(), describePlace(cp.Stream, fmt.Sprint(cp.Sequence)))
	}
	// Until the slot is created, no checkpoint depends on the publication.
	if cp == nil || cp.Phase == record.Creating {
		e.ok("publication_state", "no checkpoint refers to the publication yet")
		return
	}
	if err != nil || !e.publish {
		e.skip("the check of the publication or the checkpoint failed", "publication_state")
		return
	}
	missed := plan.Missed
	if err = e.AddPublication(ctx, e.facts); err == nil {
		plan, err = recovery.Decide(ofPostgres(*e.facts))
	}
	// What was missed already without the publication is not the publication's fault.
	if plan.Missed == missed {
		plan.Missed = ""
	}
	if e.judgeFixed("publication_state", plan.Missed, err) {
		e.ok("publication_state", "unchanged since the checkpoint was written")
	}
}
