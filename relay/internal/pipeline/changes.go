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

// changes keeps a record of rows that the application updated before the relay sent them. After a crash, the relay must know
// which version of a row it sent, even if the message has left the stream.
//
// Normally that is the original version: the row as it was inserted, or as it was when it was listed in a batch to publish. Any
// other version is written to outbox_relay_changes before it is sent.
//
// Looking at the row after the crash would not be enough. It may have been changed and changed back. Nor does a different xmin
// prove an update, since an insert in a savepoint causes one, too.
type changes struct {
	rows    CommittedRows
	earlier window.InTransit
	// stored holds the row versions that earlier sessions wrote to outbox_relay_changes.
	stored rowread.Changes
	// next holds the row versions that must be written to outbox_relay_changes before their rows are sent.
	next rowread.Changes

	// obsolete is the range of entries to delete next from outbox_relay_changes. They must stay until their events are recorded
	// in Postgres. waitsFor is the index of the last of these events.
	obsolete rowread.Span
	waitsFor uint64
	// last is the event whose row version was queued most recently.
	last origin
}

// origin holds an event's original state, before any later update of its row. For an event from the slot, that is the state at
// the insert. For a backfill or another batch of rows, it is the state when the batch began.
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

// sentVersion returns the version of the row that an earlier session sent, assuming that it sent the event at all.
func (c *changes) sentVersion(o origin) rowversion.Version {
	return rowversion.Version{Digest: cmp.Or(c.stored[o.position], o.version.Digest), Xmin: cmp.Or(o.xid, o.version.Xmin)}
}

// isAsSent reports whether the row is unchanged since an earlier session sent it, assuming that one did.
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

// add queues the row's current version to be written to outbox_relay_changes. It does nothing if recovery after a crash would
// know that version anyway, for example because the row is unchanged since its insert.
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

// write stores the queued row versions in outbox_relay_changes. It also deletes old entries whose events the checkpoint has
// passed. The last argument is how many of this session's events the checkpoint has passed.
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
