package whole

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// The second table can be renamed from orders to order0 … order9. The catalog then reports the new name, so the
// relay has to change the table's ids without repeating an event. Statements may use any of the names: the model
// has no leftovers, which a refused statement would need.

var laterName = regexp.MustCompile(`"order\d"`)

// originalName replaces later names of the second table in a statement or an id. The length stays the same.
func originalName(text string) string { return laterName.ReplaceAllString(text, `"orders"`) }

// renameTable gives the second table another name. mu is held.
func (s *servers) renameTable() {
	s.renamed = fmt.Sprint("order", s.w.IntN(10))
	s.w.tell("the second table is renamed to %s", s.renamed)
}

// askCatalog answers the bound statement as a real Postgres would after the renames.
func (p *pgClient) askCatalog(sql string) (rows [][][]byte) {
	params := slices.Clone(p.bound.Parameters)
	for i, param := range params {
		if len(param) > 0 {
			params[i] = []byte(originalName(string(param)))
		}
	}
	for _, row := range p.catalog.rows(sql, params, p.bound.ParameterFormatCodes, p.bound.ResultFormatCodes) {
		row = slices.Clone(row)
		for i, value := range row {
			if string(value) == tables[1].name && p.renamed != "" {
				row[i] = []byte(p.renamed)
			}
		}
		rows = append(rows, row)
	}
	return rows
}

func (s *statementCall) readRoster() [][]any {
	cp := s.w.postgres.checkpoint
	if cp == nil {
		return nil
	}
	facts := map[string]any{}
	maps.Copy(facts, s.settings)
	return [][]any{{s.roster, s.follows, cp.Bound > 0, cp.Publication, cp.Confirmed.String(), s.w.postgres.wal.String(),
		facts, cp.Stream, "model", cp.UpdatedAt, uint32(1), int64(2)}}
}

// writeSettings keeps the record of the session's settings.
func (s *statementCall) writeSettings() [][]any {
	if s.param(" and epoch = ").(int64) != int64(s.w.postgres.epoch) {
		return [][]any{{false}}
	}
	s.settings = s.param("facts || ").(map[string]any)
	s.write(s.w.postgres.checkpoint)
	return [][]any{{true}}
}

// writeRoster keeps the roster, and renames the ids of the batch and of the backlog's list.
func (s *statementCall) writeRoster() [][]any {
	if s.param(" and epoch = ").(int64) != int64(s.w.postgres.epoch) {
		return [][]any{{false}}
	}
	s.roster = s.value(0)
	if prefixes := s.params("unnest("); prefixes[0] != nil {
		rename := func(ids []string) {
			for i, id := range ids {
				ids[i] = strings.Replace(id, texts(prefixes[0])[0], texts(prefixes[1])[0], 1)
			}
		}
		rename(s.tables.batch.IDs)
		s.recent.renameIDs(texts(prefixes[0])[0], texts(prefixes[1])[0])
		for _, part := range s.tables.parts {
			rename(part.ids)
		}
	}
	s.write(s.w.postgres.checkpoint)
	return [][]any{{true}}
}
