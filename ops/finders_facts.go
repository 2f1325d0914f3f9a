package ops

import (
	"fmt"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/relay"
	"outbox-relay/replication"
)

// The finders in this file judge the facts of a Status. Each returns nil if they show no problem of its kind. A fault
// without a text or a remedy gets that of the kind.

func (s *Status) findUnusableSlot() *fault.Error {
	switch {
	case s.Slot == nil && s.Checkpoint == nil:
		return &fault.Error{What: "the slot does not exist: no relay has run yet", Remedy: "start a relay: `outbox-relay run` creates the slot"}
	case s.Slot == nil && !s.awaitsFirstRun():
		return &fault.Error{What: "the slot is gone: events committed since then are only in the table", Remedy: "start the relay: it publishes them from the table, or prints your options"}
	case s.Slot == nil:
		return &fault.Error{What: "the slot is not created yet", Remedy: "creating it waits for open transactions: see the relay's log, or start the relay"}
	case s.slotFault != nil:
		return fault.Of(s.slotFault)
	case s.Slot.WALStatus == "lost":
		loosen, sql := loosened(s.Slot.InvalidationReason)
		return &fault.Error{What: "the slot is lost: " + replication.Why(s.Slot.InvalidationReason), SQL: sql,
			Remedy: loosen + ", and start the relay: it publishes the missed events from the table, or prints your options"}
	case s.Checkpoint == nil:
		return &fault.Error{What: "the slot has no checkpoint: it was not made by this relay, or the row was deleted", Remedy: "start the relay: it prints your options"}
	}
	return nil
}

// awaitsFirstRun reports whether the slot is missing only because no relay has created it yet.
func (s *Status) awaitsFirstRun() bool {
	return s.Slot == nil && (s.Checkpoint == nil || s.Checkpoint.Phase == string(record.Creating))
}

// findSlotAtRisk reports a slot that has used over half of its limit. Its statement at least doubles that limit.
func (s *Status) findSlotAtRisk() *fault.Error {
	if s.Slot == nil || s.Slot.SafeWALSize == nil || *s.Slot.SafeWALSize >= s.Slot.HeldBytes && s.Slot.WALStatus != "unreserved" {
		return nil
	}
	megabytes := 2*(s.Slot.HeldBytes+max(0, *s.Slot.SafeWALSize))>>20 + 1
	return &fault.Error{What: "the slot may be lost soon: " + s.Slot.describeWAL(),
		SQL: fmt.Sprintf("ALTER SYSTEM SET max_slot_wal_keep_size = '%dMB'; SELECT pg_reload_conf()", megabytes)}
}

func (s *SlotStatus) describeWAL() string {
	safe := "no limit"
	if s.SafeWALSize != nil {
		safe = size(max(0, *s.SafeWALSize)) + " left until the slot is in danger"
	}
	return fmt.Sprintf("wal_status %s, holds %s of WAL, %s", s.WALStatus, size(s.HeldBytes), safe)
}

// findIdleSlot mentions removing the relay only if it has neither written its checkpoint nor held the slot for long: an idle relay
// writes none. A time that is not known counts as long.
func (s *Status) findIdleSlot() *fault.Error {
	if s.Slot == nil || s.Slot.Active {
		return nil
	}
	f := &fault.Error{What: "no relay reads from the slot: Postgres keeps " + size(s.Slot.HeldBytes) + " of WAL for it, and more every second"}
	written, left := abandonedAfter, abandonedAfter
	if s.Checkpoint != nil {
		written = time.Duration(s.Checkpoint.AgeSeconds * float64(time.Second))
	}
	if s.Slot.InactiveSince != nil {
		left = s.At.Sub(*s.Slot.InactiveSince)
	}
	switch {
	case s.Relay != nil && s.Relay.State == string(relay.Halted):
		f.Remedy = problem.Halted.Remedy
	case min(written, left) >= abandonedAfter:
		f.Remedy = "start a relay; if it is retired for good, " + fault.RemoveRelay
	}
	return f
}

// findStandstill reports rows that were inserted since the checkpoint last moved, and have waited for long while a
// relay reads the slot. This also shows a relay on another machine. Older rows are no sign: OUTBOX_BACKFILL=false
// leaves some alone, and the application may hold others locked.
func (s *Status) findStandstill() *fault.Error {
	oldest, c := s.Rows.waiting, s.Checkpoint
	if s.Slot == nil || !s.Slot.Active || c == nil || oldest == nil || s.Leftovers.Waiting > 0 ||
		s.At.Sub(c.UpdatedAt) < standsAfter || s.At.Sub(*oldest) < standsAfter {
		return nil
	}
	return &fault.Error{What: "rows have been pending for " + span(s.At.Sub(*oldest)) + ", and the checkpoint hasn't moved: the relay that holds the slot isn't advancing"}
}

func (s *Status) findStreamMismatch() *fault.Error {
	switch c := s.Checkpoint; {
	case c != nil && c.Stream == route.AnyStream && s.Stream.Name != c.Stream && s.Stream.Name != "":
		return &fault.Error{What: "the last relay has run with OUTBOX_STREAM_MODE=any, and this command has own", Remedy: "run this command with the relay's variables"}
	case c == nil || s.Stream.LastSequence == nil && !s.Stream.isMissing:
	case c.Stream != s.Stream.Name:
		return &fault.Error{What: "the checkpoint belongs to stream " + c.Stream + ", not " + s.Stream.Name, Remedy: "correct OUTBOX_STREAM"}
	case s.Stream.isMissing && c.Phase == string(record.Streaming):
		return &fault.Error{What: *s.Stream.Error + ", and the checkpoint refers to it", Remedy: fault.StreamLostRemedy}
	case !s.Stream.isMissing && *s.Stream.LastSequence < uint64(c.StreamSequence):
		return &fault.Error{What: "the stream ends before the checkpoint: the broker has lost messages, or this is another stream"}
	}
	return nil
}

func (s *Status) findStreamFault() *fault.Error { return s.Stream.fault }

func (s *Status) findForeignMessages() *fault.Error {
	if s.Checkpoint == nil || !s.Checkpoint.ForeignSeen {
		return nil
	}
	return &fault.Error{What: "other clients have published on the relay's subjects, or a restore has lost events that the stream has",
		Remedy: "allow only the relay's user to publish there; or " + route.SetAny + ". After one stray message, this ends after 32 events; " +
			"a publisher that came back is remembered until you stop it, and run `outbox-relay adopt --forget-publishers`"}
}

func (s *Status) findOtherPublishers() *fault.Error {
	if s.Checkpoint == nil || s.Checkpoint.OthersSubject == nil {
		return nil
	}
	return relay.OthersFault(*s.Checkpoint.OthersSubject)
}

func (s *Status) findSharedStream() *fault.Error {
	if s.Stream.sharedSubject == "" {
		return nil
	}
	return &fault.Error{What: "the relay never publishes on " + s.Stream.sharedSubject +
		", so it expects other publishers: events are sent one at a time to keep their order, which is much slower"}
}

func (s *Status) findParked() *fault.Error {
	if s.Rows.Failed == nil || *s.Rows.Failed == 0 {
		return nil
	}
	f := &fault.Error{What: atLeast(s.Rows.FailedExact) + rowsAre(*s.Rows.Failed) + " failed", Shell: "outbox-relay retry --all"}
	if len(s.Failures) > 0 {
		f.What += ", such as " + quote.Cut(s.Failures[0].ID) + ": " + quote.Cut(s.Failures[0].Reason)
	}
	return f
}

func (s *Status) findKept() *fault.Error {
	if s.Leftovers.Kept == 0 {
		return nil
	}
	return &fault.Error{What: fmt.Sprintf("outbox_relay_leftovers keeps %s of parked events: their rows were deleted, or are marked as published", rows(int64(s.Leftovers.Kept)))}
}

func (s *Status) findRefusedMarks() *fault.Error {
	if s.Leftovers.Refusal == nil {
		return nil
	}
	return &fault.Error{What: fmt.Sprintf("Postgres refuses to write the outcome of %s: %s", rows(int64(s.Leftovers.Refused)), *s.Leftovers.Refusal)}
}

func (s *Status) findLockedRows() *fault.Error {
	locked := s.Leftovers.Waiting - s.Leftovers.Refused
	if locked <= 0 {
		return nil
	}
	return &fault.Error{What: rowsAre(int64(locked)) + " locked by the application, or not tried again yet: outcomes are written later"}
}

// findUnreadFacts lists the facts that could not be read. The finders that need them find nothing.
func (s *Status) findUnreadFacts() (unread []problem.Problem) {
	if s.Stream.isUnreadable {
		unread = append(unread, notChecked(problem.StreamRefuses, "the streams could not be read: "+*s.Stream.Error,
			"none needed for publishing; to check streams and consumers, run this command with a NATS user that can read them"))
	} else if s.Stream.Error != nil && !s.Stream.isMissing { // the first run creates it, or findStreamMismatch reports it
		unread = append(unread, notChecked(problem.StreamRefuses, "the stream could not be read: "+*s.Stream.Error, "run `outbox-relay doctor`; events committed meanwhile wait in the slot"))
	}
	if s.Rows.Error != nil {
		unread = append(unread, notChecked(problem.Parked, "the rows were not counted: "+*s.Rows.Error, s.Rows.remedy))
	}
	if s.Consumers != nil && s.Consumers.Error != nil {
		unread = append(unread, notChecked(problem.ConsumerStuck, "the consumers were not checked: "+*s.Consumers.Error,
			"allow the user CONSUMER.LIST and STREAM.MSG.GET on the stream, as in deploy/nats/permissions.conf"))
	}
	return unread
}

// atLeast marks a number that is a lower bound.
func atLeast(exact bool) string {
	if exact {
		return ""
	}
	return "at least "
}
