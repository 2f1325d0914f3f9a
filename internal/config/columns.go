package config

import (
	"fmt"
	"slices"
)

// ownColumns are the columns that migrate adds to every outbox for the relay. They keep their names.
var ownColumns = []string{"version", "status", "published_at", "failed_at", "failed_reasons", "failed_attempts",
	"retried_at", "retried_attempts"}

// columnVariable names the column that has a usual name.
type columnVariable struct {
	usual string
	text  text
}

func (e *environment) columnVariables() []columnVariable {
	return []columnVariable{
		{"id", e.ColumnID}, {"aggregate_type", e.ColumnAggregateType}, {"aggregate_id", e.ColumnAggregateID},
		{"event_type", e.ColumnEventType}, {"payload", e.ColumnPayload}, {"headers", e.ColumnHeaders},
		{"created_at", e.ColumnCreatedAt},
	}
}

// columns reads the names that the columns have in an outbox of the application's own, by their usual
// names. Nil: no variable is set, so the table is as migrate makes it. No two columns may have the same
// name, and none may have that of one of the relay's own.
func (e *environment) columns(f *faults) map[string]string {
	var names map[string]string
	meant := map[string]string{} // usual names, by the table's own
	for _, v := range e.columnVariables() {
		name := v.usual
		if v.text.given() {
			name = read(f, v.text, parseColumn)
			if names == nil {
				names = map[string]string{}
			}
			names[v.usual] = name
		}
		switch other, taken := meant[name]; {
		case name == "": // it has a fault already
		case slices.Contains(ownColumns, name):
			f.add(v.text.name, "is %s, which the relay reserves: rename it in the table", name)
		case taken:
			f.add(v.text.name, "is the column %s, which is already the %s: name another", name, other)
		}
		meant[name] = v.usual
	}
	return names
}

// parseColumn reads one identifier as Postgres does in SQL: what is not quoted is folded to lower case.
func parseColumn(s string) (string, error) {
	name, rest, err := cutIdentifier(s)
	switch {
	case err != nil:
		return "", fmt.Errorf("is %q, which %w", s, err)
	case rest != "":
		return "", fmt.Errorf("is %q: write the name of one column, with special characters in double quotes", s)
	}
	return name, nil
}
