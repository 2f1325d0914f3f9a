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

// changes knows which version of a row an earlier session has sent, also if the message is gone. That is the version of the
// insert, or the one that a batch has announced, unless the session has stored another before it sent the row. The row itself
// can't tell: it may have been changed back, and a savepoint's xmin looks like that of a later transaction.
type changes struct {
	rows    CommittedRows
	earlier window.InTransit
	stored  rowread.Changes // by earlier sessions
	next    rowread.Changes // of the rows that are about to be sent

	// Once the event with the index waitsFor is recorded, the changes of the span obsolete can be deleted.
	obsolete rowread.Span
	waitsFor uint64
	last     origin // of the last change
}

// origin is an event before any session has read its row.
type origin struct {
	position event.Position     // of its message
	index    uint64             // in the tracker
	version  rowversion.Version // of its insert, or in its batch
	xid      uint32             // of its insert; 0: it is part of a batch
}

// sentVersion returns the version with which an earlier session has sent the event, if one has.
func (c *changes) sentVersion(o origin) rowversion.Version {
	return rowversion.Version{Digest: cmp.Or(c.stored[o.position], o.version.Digest), Xmin: cmp.Or(o.xid, o.version.Xmin)}
}

// isAsSent reports whether no earlier session can have sent another version of the row.
func (c *changes) isAsSent(o origin, row *outbox.Row) bool {
	return c.sentVersion(o).Proves(row.Event.RowVersion)
}

// isDoubtful reports whether a late message of an earlier session can have another version of the row.
func (c *changes) isDoubtful(o origin, row *outbox.Row) bool {
	return c.mayBeInTransit(o) && !c.isAsSent(o, row)
}

// mayBeInTransit reports whether an earlier session may have sent the event.
func (c *changes) mayBeInTransit(o origin) bool {
	return o.index < uint64(c.earlier.Events) && o.position.Commit < c.earlier.End
}

// add notes a row that may be sent, unless a later session would know its version anyway.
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

// write stores the changes that were added. recorded is how many events are recorded.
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
