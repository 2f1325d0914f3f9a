package recording

import (
	"slices"

	"outbox-relay/checkpoint/provenance"
)

// These limit the ids of all tables together. Each id counts with idOverhead, so the limits allow about 600 and 200,000 UUIDs.
const (
	maxStoredUnread = 48 << 10
	maxKeptUnread   = 16 << 20
	idOverhead      = 40
)

// unreadSet has the inserts that were left to the sweep because their table couldn't be read, and that still have no outcome.
// Memory holds many more of their ids than the checkpoint does. It does no I/O. Not safe for concurrent use.
type unreadSet struct {
	// tables is keyed by OID.
	tables map[uint32]*unreadTable
	// bytes is the size of all ids in tables.
	bytes int
	// stored is the record that the checkpoint has, and isDirty says that it must be replaced.
	stored  map[uint32]provenance.UnreadInserts
	isDirty bool
}

type unreadTable struct {
	name string
	// ids are as the table has them, without a prefix.
	ids map[string]struct{}
	// hasUntracked is true if the table has more such inserts, whose ids are no longer known.
	hasUntracked bool
}

// newUnreadSet continues the record of an earlier session.
func newUnreadSet(stored map[uint32]provenance.UnreadInserts) *unreadSet {
	s := &unreadSet{tables: map[uint32]*unreadTable{}}
	for oid, inserts := range stored {
		s.tables[oid] = &unreadTable{name: string(inserts.Table), ids: map[string]struct{}{}, hasUntracked: inserts.HasMore}
		for _, id := range inserts.IDs {
			s.add(oid, string(inserts.Table), string(id))
		}
	}
	s.noteStored(stored)
	return s
}

func (s *unreadSet) add(oid uint32, tableName, id string) {
	if s.tables[oid] == nil {
		s.tables[oid] = &unreadTable{name: tableName, ids: map[string]struct{}{}}
	}
	table := s.tables[oid]
	if _, isKnown := table.ids[id]; isKnown {
		return
	}
	// A record that already says "and more" covers this insert, too. So a long outage doesn't cost a write for each insert.
	s.isDirty = s.isDirty || !s.stored[oid].HasMore
	if s.bytes >= maxKeptUnread {
		table.hasUntracked = true
		return
	}
	table.ids[id] = struct{}{}
	s.bytes += len(id) + idOverhead
}

// remove ignores ids that the set doesn't have.
func (s *unreadSet) remove(oid uint32, ids []string) {
	table := s.tables[oid]
	if table == nil {
		return
	}
	for _, id := range ids {
		if _, isKnown := table.ids[id]; isKnown {
			delete(table.ids, id)
			s.bytes -= len(id) + idOverhead
			s.isDirty = true
		}
	}
	if len(table.ids) == 0 && !table.hasUntracked {
		delete(s.tables, oid)
	}
}

// forgetUntracked is called once a table's untracked inserts are reported.
func (s *unreadSet) forgetUntracked(oid uint32) {
	s.tables[oid].hasUntracked = false
	s.isDirty = true
	s.remove(oid, nil)
}

// summarize returns the record for the checkpoint.
func (s *unreadSet) summarize() map[uint32]provenance.UnreadInserts {
	record := map[uint32]provenance.UnreadInserts{}
	room := maxStoredUnread
	for oid, table := range s.tables {
		inserts := provenance.UnreadInserts{Table: provenance.EscapedText(table.name), HasMore: table.hasUntracked}
		for id := range table.ids {
			room -= len(id) + idOverhead
			if room < 0 {
				inserts.HasMore = true
				break
			}
			inserts.IDs = append(inserts.IDs, provenance.EscapedText(id))
		}
		record[oid] = inserts
	}
	return record
}

func (s *unreadSet) noteStored(record map[uint32]provenance.UnreadInserts) {
	s.stored = record
	s.isDirty = false
}

// sampleIDs returns up to limit of the ids, sorted. Each call can return others.
func (t *unreadTable) sampleIDs(limit int) (ids []string) {
	for id := range t.ids {
		if len(ids) == limit {
			break
		}
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}
