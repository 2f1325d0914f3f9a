package pipeline

import (
	"cmp"
	"context"

	"outbox-relay/internal/rowversion"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/sink/window"
)

// changes tracks which version of each row was sent. After a crash, the next session needs to know that even if the message is
// no longer in the stream.
//
// By default, the next session assumes the inserted version, or the version recorded with the row's batch. So before a session
// sends any other version, it writes that version to outbox_relay_changes.
//
// The row itself can't show whether it was changed: it may have been changed back, and the xmin of a savepoint looks like that
// of a later transaction.
type changes struct {
	rows    CommittedRows
	earlier window.InTransit
	// stored holds the row versions that earlier sessions wrote to outbox_relay_changes.
	stored rowread.Changes
	// next holds the row versions that must be written to that table before their rows are sent.
	next rowread.Changes

	// obsolete is a range of entries in outbox_relay_changes that will soon be unnecessary. They can be deleted once the event
	// with the index waitsFor is recorded.
	obsolete rowread.Span
	waitsFor uint64
	// last is the event whose row version was queued most recently.
	last origin
}

// origin describes an event as it was when its row was inserted or listed in a batch, regardless of later changes to the row.
type origin struct {
	// position is the position that the event's message carries.
	position event.Position
	// index is the event's running number in this session, which the checkpoint.Tracker assigns.
	index uint64
	// version is the row's version at its insert, or when its batch was recorded.
	version rowversion.Version
	// xid is the inserting transaction, or 0 for a row of a batch.
	xid uint32
}

// sentVersion returns the version of the row that an earlier session sent, assuming that it sent the event at all.
func (c *changes) sentVersion(o origin) rowversion.Version {
	return rowversion.Version{Digest: cmp.Or(c.stored[o.position], o.version.Digest), Xmin: cmp.Or(o.xid, o.version.Xmin)}
}

// isAsSent reports whether the row still has the version that an earlier session would have sent.
func (c *changes) isAsSent(o origin, row *outbox.Row) bool {
	return c.sentVersion(o).Proves(row.Event.RowVersion)
}

// isDoubtful reports whether an earlier session may have sent a different version of the row, which could still reach the stream.
func (c *changes) isDoubtful(o origin, row *outbox.Row) bool {
	return c.mayBeInTransit(o) && !c.isAsSent(o, row)
}

// mayBeInTransit reports whether an earlier session may have sent the event.
func (c *changes) mayBeInTransit(o origin) bool {
	return o.index < uint64(c.earlier.Events) && o.position.Commit < c.earlier.End
}

// add queues the row's version to be written to outbox_relay_changes. It does nothing if a session after a crash would assume
// that version anyway (see sentVersion).
func (c *changes) add(o origin, row *outbox.Row) {
	known := c.sentVersion(o).Digest
	digest := row.Event.RowVersion.Digest
	if known == (rowversion.Digest{}) || known == digest {
		return
	}
	if c.isDoubtful(o, row) || digest == (rowversion.Digest{}) {
		digest = rowversion.None.Digest
	}
	if c.next == nil {
		c.next = rowread.Changes{}
	}
	c.next[o.position] = digest
	c.last = o
}

// write stores the queued versions in outbox_relay_changes, and deletes entries that are no longer needed. The argument
// "recorded" is how many of this session's events are recorded in Postgres.
func (c *changes) write(ctx context.Context, recorded uint64) error {
	if len(c.next) == 0 {
		return nil
	}
	var deleted rowread.Span
	if c.waitsFor < recorded {
		deleted = c.obsolete
		c.obsolete = rowread.Span{After: deleted.Last, Last: c.last.position}
		c.waitsFor = c.last.index
	}
	defer clear(c.next)
	return c.rows.WriteChanges(ctx, c.next, deleted)
}
