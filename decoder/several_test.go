package decoder_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"outbox-relay/decoder"
	"outbox-relay/internal/event"
)

// Events of several tables are numbered together, whatever other tables the publication has. The transaction in which a relay has
// stopped keeps its numbers when the relay gets more tables, or has only one again.
func TestNumbersOfSeveralTables(t *testing.T) {
	const other, unwanted = table + 1, table + 2
	for _, c := range []struct {
		several bool
		resumed event.Position
		want    string
	}{
		{false, event.Position{}, "a:1 c:2"},
		{true, event.Position{}, "a:1+ o.b:2+ c:4+"},
		{true, event.Position{Commit: 10, Ordinal: 1}, "a:1 c:2"},
		{true, event.Position{Commit: 10}, "a:1+ o.b:2+ c:4+"},
		{true, event.Position{Commit: 9, Ordinal: 1}, "a:1+ o.b:2+ c:4+"},
		{true, event.Position{Commit: 10, Ordinal: event.AllTables + 1}, "a:1+ o.b:2+ c:4+"},
		{false, event.Position{Commit: 10, Ordinal: event.AllTables + 1}, "a:1+ c:4+"},
	} {
		columns := event.Columns{}
		if c.several {
			columns.First = event.TableName{Schema: "public", Table: "events"}
		}
		d := decoder.New(table, columns, event.Proof{})
		if c.several {
			d.Add(decoder.Table{OID: other, Naming: event.Naming{Prefix: "o."}})
		}
		d.Resume(c.resumed)
		decode(t, d, relation(table, usual...), relation(other, usual...), relation(unwanted, usual...), begin(10, 7))
		var got []string
		for _, m := range [][]byte{insert(table, row("a")...), insert(other, row("b")...), insert(unwanted, row("x")...), insert(table, row("c")...)} {
			if slices.Equal(decode(t, d, m), []decoder.Kind{decoder.Insert}) {
				at := d.Event.Position
				got = append(got, fmt.Sprintf("%s:%d%s", d.Event.ID, at.Number(), strings.Repeat("+", int(at.Ordinal/event.AllTables))))
			}
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("several: %v, behind %s: %v, want %s", c.several, c.resumed, got, c.want)
		}
	}
}
