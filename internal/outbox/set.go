package outbox

import (
	"fmt"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox/mapping"
)

// set is the tables of one relay, each by itself. One table is a set of one. A set is immutable.
type set struct {
	tables   []Table        // the first table first
	byPrefix map[string]int // indexes into tables; nil: stored ids have no prefixes
}

// rowID identifies a row within a set. Messages and the relay's own tables have its stored form: see event.Naming.
type rowID struct {
	table int    // an index into set.tables, or noTable
	id    string // as the table has it
}

// noTable is the table of a stored id that belongs to no table of the set.
const noTable = -1

// set returns the tables that t stands for.
func (t Table) set() *set {
	if t.joined != nil {
		return t.joined
	}
	return &set{tables: []Table{t.alone()}}
}

// alone returns the first table without the additional ones.
func (t Table) alone() Table {
	t.More = nil
	t.joined = nil
	return t
}

// WithTables returns the first table together with these additional ones, in place of those that it had. Of each
// it takes Schema, Name, Layout and, if set, Naming.
func (t Table) WithTables(additional []Table) Table {
	t.Naming = event.Naming{Prefix: t.String() + ":", First: true}
	s := &set{tables: []Table{t.alone()}, byPrefix: map[string]int{"": 0, t.Naming.Prefix: 0}}
	for _, one := range additional {
		one = t.other(one)
		s.byPrefix[one.Naming.Prefix] = len(s.tables)
		s.tables = append(s.tables, one)
	}
	t.joined = s
	return t
}

// identify returns the row that has a stored id.
func (s *set) identify(stored string) rowID {
	prefix, id := event.CutTable(stored)
	table, known := s.byPrefix[prefix]
	if !known || table == 0 && s.tables[0].Naming.Name(id) != stored { // the relay has written no such id
		return rowID{noTable, stored}
	}
	return rowID{table, id}
}

// split groups stored ids by their tables: see Table.Parts.
func (s *set) split(stored []string) []Part {
	if s.byPrefix == nil {
		return []Part{{s.tables[0], stored}}
	}
	var parts []Part
	places := map[int]int{} // in parts, by table
	for _, id := range stored {
		row := s.identify(id)
		place, found := places[row.table]
		if !found {
			place = len(parts)
			places[row.table] = len(parts)
			parts = append(parts, Part{Table: s.tableOf(row)})
		}
		parts[place].IDs = append(parts[place].IDs, row.id)
	}
	return parts
}

// tableOf returns the table in which a row is looked up.
func (s *set) tableOf(row rowID) Table {
	if row.table != noTable {
		return s.tables[row.table]
	}
	first := s.tables[0]
	first.Naming = event.Naming{}
	return first
}

// storedID returns an id of a part in the form in which split got it.
func (s *set) storedID(p Part, id string) string {
	if s.byPrefix == nil {
		return id
	}
	return p.Known(id)
}

// withStoredIDs returns rows of a part under their stored ids.
func (s *set) withStoredIDs(p Part, rows map[string]*mapping.Row) map[string]*mapping.Row {
	if s.byPrefix == nil {
		return rows
	}
	stored := make(map[string]*mapping.Row, len(rows))
	for id, row := range rows {
		row.Event.ID = []byte(p.Known(id))
		stored[string(row.Event.ID)] = row
	}
	return stored
}

// sameTableGuard continues a condition, so that its statement fails with undefined_table if another table has
// taken the name of this member of a set. Otherwise the planner removes it.
func (t Table) sameTableGuard() string {
	if t.Naming.Prefix == "" || t.Layout.OID == 0 {
		return ""
	}
	return fmt.Sprintf(` and case when %s::pg_catalog.regclass::oid = '%d' then true else '"the table that had this name"'::text::pg_catalog.regclass is null end`,
		quote.Literal(t.String()), t.Layout.OID)
}
