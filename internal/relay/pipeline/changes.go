package pipeline

import (
	"cmp"
	"context"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/sink/window"
)

// changes keeps track of rows that the application updated before the relay sent them. After a crash, the relay must know which
// content it sent, even if the stream no longer has the message.
//
// By default, crash recovery assumes that a row was sent with its original content (see origin). So before the relay sends any
// other content, it writes a digest of that content to outbox_relay_changes.
//
// The row itself can't show what was sent, since it may have been changed and changed back. Its xmin is no proof of an update
// either: a row inserted under a savepoint also has an xmin other than its transaction's id.
type changes struct {
	rows    Rows
	earlier window.InTransit
	// stored holds the row versions that earlier sessions wrote to outbox_relay_changes.
	stored rowread.Changes
	// next holds the row versions that must be written to outbox_relay_changes before their rows are sent.
	next rowread.Changes

	// obsolete is the next range of entries to delete from outbox_relay_changes. The deletion must wait until the checkpoint
	// has passed the event with index waitsFor, which is the last event in that range.
	obsolete rowread.Span
	waitsFor uint64
	// last is the event whose row version was queued most recently.
	last origin
}

// origin identifies an event, and the original content of its row. For an event from the slot, "original" means as inserted.
// For a row read in a batch, as in a backfill, it means as of the start of that batch.
type origin struct {
	// position is the event's commit LSN and ordinal, as sent in the message's headers.
	position event.Position
	// index is the event's running number in this session, which the checkpoint.Tracker assigns.
	index uint64
	// version identifies the row's original content: at the insert, or at the start of the batch that publishes the row.
	version rowversion.Version
	// xid is the id of the transaction that inserted the row. It is 0 if the event doesn't come from the slot, as in a backfill.
	xid uint32
}

// sentVersion returns the row version that an earlier session would have sent for this event. It doesn't check whether the
// event was really sent.
func (c *changes) sentVersion(o origin) rowversion.Version {
	return rowversion.Version{Digest: cmp.Or(c.stored[o.position], o.version.Digest), Xmin: cmp.Or(o.xid, o.version.Xmin)}
}

// isAsSent reports whether the row still has the content that an earlier session would have sent. It doesn't check whether the
// row was really sent.
func (c *changes) isAsSent(o origin, row *mapping.Row) bool {
	return c.sentVersion(o).Proves(row.Event.RowVersion)
}

// isDoubtful reports whether an earlier session's message for this row could still reach the stream, with content that differs
// from the current row.
func (c *changes) isDoubtful(o origin, row *mapping.Row) bool {
	return c.mayBeInTransit(o) && !c.isAsSent(o, row)
}

// mayBeInTransit reports whether an earlier session may have sent the event.
func (c *changes) mayBeInTransit(o origin) bool {
	return o.index < uint64(c.earlier.Events) && o.position.Commit < c.earlier.End
}

// add queues a digest of the row's current content, to be written to outbox_relay_changes. It skips rows that need no entry
// there, such as a row that is unchanged since its insert.
func (c *changes) add(o origin, row *mapping.Row) {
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

// write stores the queued row versions in outbox_relay_changes, and deletes entries that crash recovery no longer needs. The
// argument "recorded" is the number of this session's events that the checkpoint covers.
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
