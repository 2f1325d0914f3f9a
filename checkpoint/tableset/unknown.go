package tableset

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/jackc/pglogrepl"

	"outbox-relay/decoder"
)

// Decision says how the reader treats an insert, a request or an emitted event that its decoder has no table for.
type Decision int

const (
	// Ignore is for a table that isn't the relay's at present.
	Ignore Decision = iota
	// LeavePending is for rows of a table that the relay can't use. A later backfill publishes them.
	LeavePending
	// AwaitTable is for an emitted event of such a table, or one whose message the stream has lost. No backfill would find
	// it, so the reader must not pass it.
	AwaitTable
	// Restart is for a table that the next session has. That session reads the event again.
	Restart
	// ReportLost is for an emitted event of a table that has left, and for rows of a predecessor of the first table,
	// whose ids can't be told from the present ones.
	ReportLost
)

var errUndecoded = errors.New("the slot has rows of it that can't be decoded")

// Decide makes the decision, and records its consequences. inWAL is the table's name when the row was inserted;
// empty: it isn't known. The event's transaction must be visible.
func (s *Set) Decide(ctx context.Context, commit pglogrepl.LSN, other decoder.OtherTable, inWAL Name) (Decision, error) {
	if i := slices.IndexFunc(s.Members, func(m *Member) bool { return m.Table.Layout.OID == other.OID }); i >= 0 {
		isOnlyInSlot := other.Emitted || commit <= s.Roster[other.OID].ResendsUntil
		if isOnlyInSlot && s.Roster[other.OID].LeavesAt != 0 {
			return ReportLost, nil
		}
		if isOnlyInSlot {
			return AwaitTable, nil
		}
		return LeavePending, s.Postpone(ctx, s.Members[i].Table, errUndecoded)
	}
	found, err := readCatalog(ctx, s.conn, s.first, []uint32{other.OID}, false)
	table, exists := found[other.OID]
	wasRead := false
	if err == nil && other.Emitted && exists && !table.isMember() {
		wasRead, err = isSlotRegistered(ctx, s.conn, table.name.Schema, other.OID, s.first.Slot)
	}
	switch {
	case err != nil:
		return Ignore, err
	case table.isMember():
		return Restart, nil
	case inWAL == Name{s.first.Schema, s.first.Name} && table.name != inWAL, other.Emitted && s.Roster[other.OID].Left:
		return ReportLost, nil
	case wasRead: // it was taken out of OUTBOX_TABLE
		return ReportLost, nil
	case other.Emitted && !exists && slices.ContainsFunc(s.Members, func(m *Member) bool { return m.SecretHidden }):
		return ReportLost, nil // it may be a predecessor of that member
	case inWAL == Name{}, s.Roster[other.OID].Left:
		return Ignore, nil
	}
	if wasOurs, err := matchName(ctx, s.conn, s.first, inWAL); err != nil || !wasOurs {
		return Ignore, err
	}
	// The table has come and gone while no relay looked.
	now, err := s.first.Now(ctx, s.conn)
	if err != nil {
		return Ignore, err
	}
	s.Roster[other.OID] = Entry{Name: cmp.Or(table.name, inWAL), LeavesAt: now.WALEnd, Dropped: !exists}
	return Restart, s.save(ctx)
}
