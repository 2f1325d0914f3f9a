package ops

import (
	"context"
	"fmt"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/recovery"
	"outbox-relay/replication"
)

// slotChecks are the names of the checks of slot and checkpoint. The first four are about the slot.
var slotChecks = []string{"slot", "slot_wal", "slot_reader", "slot_failover", "checkpoint", "publication_state"}

// checkSlots reads the facts by which a start decides, and checks slot and checkpoint. A slot that does not
// exist is no fault here: whether it should is judged with the checkpoint.
func (e *examination) checkSlots(ctx context.Context) {
	if !e.table {
		e.skip("the table differs from what migrate creates", slotChecks...)
		return
	}
	facts, err := e.Facts(ctx)
	if !e.judge("slot", err) {
		e.skip("slot and checkpoint could not be read", slotChecks[1:]...)
		return
	}
	e.facts = &facts
	e.slot, err = replication.FindSlot(ctx, e.sql, e.Config.Table.Slot)
	switch {
	case !e.judge("slot", err):
	case e.slot == nil:
		e.ok("slot", "%s does not exist", e.Config.Table.Slot)
		e.skip("there is no slot", "slot_wal", "slot_reader", "slot_failover")
	default:
		e.checkSlot(ctx)
	}
	e.checkCheckpoint(ctx)
}

// checkSlot checks the slot itself. Where it is not a relay's of this database, the facts are discarded,
// since nothing can be decided by them.
func (e *examination) checkSlot(ctx context.Context) {
	database, err := postgres.Value[string](ctx, e.sql, `select pg_catalog.current_database()`) // the URL may not name it
	if err == nil {
		err = e.slot.Check(database)
	}
	if !e.judge("slot", err) {
		e.facts = nil
		e.skip("the slot doesn't belong to a relay of this database", "slot_wal", "slot_reader", "slot_failover")
		return
	}
	if e.slot.Lost() {
		e.warn("slot", &fault.Error{What: fmt.Sprintf("%s is invalidated: %s", e.slot.Name, replication.Why(e.slot.Invalidation)),
			Remedy: "start the relay: it publishes the missed events from the table, or prints your options"})
	} else {
		e.ok("slot", "%s (%s), confirmed up to %s", e.slot.Name, e.slot.Plugin, e.slot.Confirmed)
	}
	e.checkSlotWAL()
	e.checkReader()
	e.checkFailover()
}

// checkSlotWAL checks whether the WAL that the slot needs exists, and will remain. It warns early: when
// less may still be written until the slot is in danger (safe_wal_size) than the slot holds back already.
func (e *examination) checkSlotWAL() {
	s := e.slot
	found := fmt.Sprintf("wal_status is %s, %s held", s.WALStatus, size(s.Held()))
	if s.SafeWALSize != nil {
		found += ", " + size(*s.SafeWALSize) + " left until the slot is in danger"
	}
	switch {
	case s.WALStatus == "lost": // what that means for events is judged with the checkpoint
		if s.Invalidation != "" {
			found += " (invalidated: " + s.Invalidation + ")"
		}
		loosen, sql := loosened(s.Invalidation)
		e.warn("slot_wal", &fault.Error{What: found, Remedy: "start the relay; then " + loosen, SQL: sql})
	case s.WALStatus == "unreserved", s.SafeWALSize != nil && *s.SafeWALSize < s.Held():
		e.warn("slot_wal", &fault.Error{What: found, Remedy: "let the relay catch up now, and raise max_slot_wal_keep_size",
			SQL: "ALTER SYSTEM SET max_slot_wal_keep_size = '50GB'; SELECT pg_reload_conf()"})
	default:
		e.ok("slot_wal", "%s", found)
	}
}

// loosened returns the setting to change so that Postgres does not invalidate a slot again for that reason,
// which is one of pg_replication_slots.invalidation_reason. Servers older than 17 give none: there, it was
// the size of WAL.
func loosened(invalidation string) (remedy, sql string) {
	switch invalidation {
	case "idle_timeout":
		return "raise idle_replication_slot_timeout, or set it to 0", "ALTER SYSTEM SET idle_replication_slot_timeout = 0; SELECT pg_reload_conf()"
	case "", "wal_removed":
		return "raise max_slot_wal_keep_size", "ALTER SYSTEM SET max_slot_wal_keep_size = '50GB'; SELECT pg_reload_conf()"
	}
	return "see the log of Postgres", ""
}

// checkReader checks that a relay reads from the slot. If none has for long, the slot may belong to a relay
// that is gone, and the remedy includes dropping it.
func (e *examination) checkReader() {
	s := e.slot
	if s.Active {
		e.ok("slot_reader", "a relay reads from it (walsender %d), %s behind", s.Reader.PID, size(s.Lag()))
		return
	}
	found := "no relay reads from it"
	if s.InactiveSince != nil {
		found += ", inactive since " + s.InactiveSince.UTC().Format("2006-01-02 15:04:05") + " UTC"
	}
	f := &fault.Error{What: fmt.Sprintf("%s: Postgres keeps more and more WAL for it, %s so far", found, size(s.Held())), Remedy: "start a relay"}
	if e.mayBeAbandoned() {
		f.Remedy, f.Shell = "start a relay; if you removed it for good, drop the slot:", "outbox-relay drop "+e.Config.Table.Slot
	}
	e.warn("slot_reader", f)
}

// mayBeAbandoned applies the function of that name to the slot. A time that is not known does not speak
// against it.
func (e *examination) mayBeAbandoned() bool {
	written, left := abandonedAfter, abandonedAfter
	if e.facts.Checkpoint != nil {
		written = time.Since(e.facts.Checkpoint.UpdatedAt)
	}
	if e.slot.InactiveSince != nil {
		left = time.Since(*e.slot.InactiveSince)
	}
	return mayBeAbandoned(written, left)
}

// checkFailover checks whether standbys get a copy of the slot. Without one, a promotion loses the slot,
// and the relay publishes what is pending from the table.
func (e *examination) checkFailover() {
	c := e.sql.Config()
	switch s := e.slot; {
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
	case cp.Foreign:
		e.warn("checkpoint", &fault.Error{What: "messages of other publishers were seen in the stream, which limits recovery after an outage",
			Remedy: "allow only the relay's user to publish on its subjects; or " + route.SetAny})
	default:
		e.ok("checkpoint", "%s, at %s/%d, %s", cp.Phase, cp.Position.Commit, cp.Position.Number(), describePlace(cp.Stream, fmt.Sprint(cp.Sequence)))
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
