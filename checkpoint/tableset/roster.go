package tableset

import (
	"cmp"
	"maps"
	"slices"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/postgres"
)

// Name is a table's name, unquoted.
type Name struct {
	Schema string `json:"schema"`
	Table  string `json:"table"`
}

func (n Name) String() string { return postgres.Quote(n.Schema, n.Table) }

// Prefix returns the beginning of the stored ids of a table with this name.
func (n Name) Prefix() string { return n.String() + ":" }

// Entry is the durable state of one table.
type Entry struct {
	// Name is the name in the table's ids. The catalog may have a newer one.
	Name Name `json:"name"`
	// Membership identifies the table's row in pg_publication_rel. If it changes, inserts may have been missed.
	Membership string `json:"membership,omitempty"`
	// LeavesAt is where WAL ended when the table was found dropped, unpublished or renamed out of OUTBOX_TABLE.
	// It stays until the slot has passed that LSN. 0: it isn't leaving.
	LeavesAt pglogrepl.LSN `json:"leaves_at,omitempty"`
	// Left says that the relay is done with the table, which still exists and can emit events. It has no name.
	Left bool `json:"left,omitempty"`
	// Dropped says that the table's events have no rows any more.
	Dropped bool `json:"dropped,omitempty"`
	// Excluded says that the table's inserts are not taken from the slot.
	Excluded bool `json:"excluded,omitempty"`
	// BacklogDue says that the table may have pending rows that neither the slot nor the backlog's list has.
	BacklogDue bool `json:"backlog_due,omitempty"`
	// ResendsUntil is how far the table's events had been recorded when the stream last lost messages, or 0. The rows of these
	// events are no longer pending, so only the slot can deliver them again.
	ResendsUntil pglogrepl.LSN `json:"resends_until,omitempty"`
	// Problem and Remedy say why the relay can't use the table; empty: it can.
	Problem string `json:"problem,omitempty"`
	Remedy  string `json:"remedy,omitempty"`
}

// Roster has the entries of a relay's tables, by OID.
type Roster map[uint32]Entry

// OIDs returns the tables in the order of their names.
func (r Roster) OIDs() []uint32 {
	return slices.SortedFunc(maps.Keys(r), func(a, b uint32) int {
		return cmp.Or(cmp.Compare(r[a].Name.Schema, r[b].Name.Schema), cmp.Compare(r[a].Name.Table, r[b].Name.Table), cmp.Compare(a, b))
	})
}

// decodedNames returns the names of the tables whose events are taken from the slot. Rosters that agree in these
// make the same messages of the same WAL.
func (r Roster) decodedNames() map[uint32]Name {
	names := map[uint32]Name{}
	for oid, e := range r {
		if !e.Excluded {
			names[oid] = e.Name
		}
	}
	return names
}

// nextRoster returns the roster that follows the recorded one. wasOurs says which of the recorded names match
// OUTBOX_TABLE: a table that was taken out of that variable leaves at once.
func nextRoster(was record, now catalog, wasOurs map[uint32]bool) Roster {
	next := Roster{}
	taken := map[Name]bool{}
	for oid, table := range now {
		if table.isMember() {
			e := was.roster[oid]
			// The new roster replaces the evidence of a broken membership, so it must say that the table's backlog is due.
			mayHaveMissed := was.roster != nil && e.Membership != table.membership
			next[oid] = Entry{Name: table.name, Membership: table.membership, ResendsUntil: e.ResendsUntil, BacklogDue: e.BacklogDue || mayHaveMissed}
		}
		taken[table.name] = true
	}
	for oid, e := range was.roster {
		table, exists := now[oid]
		done := e.Left || was.hasLeft(e)
		switch {
		case table.isMember(), done && !exists, !done && e.LeavesAt == 0 && !wasOurs[oid]:
			continue
		case done:
			next[oid] = Entry{Left: true, Excluded: true, BacklogDue: true}
			continue
		case exists && taken[e.Name]:
			e.Name = table.name
		}
		next[oid] = Entry{Name: e.Name, LeavesAt: cmp.Or(e.LeavesAt, was.walEnd), Dropped: !exists, ResendsUntil: e.ResendsUntil}
	}
	return next
}

// interimRoster returns the recorded roster, with the tables marked that were dropped since.
func interimRoster(was record, now catalog) Roster {
	interim := Roster{}
	for oid, e := range was.roster {
		_, exists := now[oid]
		e.Dropped = !exists
		interim[oid] = e
	}
	return interim
}
