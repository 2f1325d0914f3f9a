package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"outbox-relay/internal/mapping/header"
	"outbox-relay/outbox/event"
)

// ParseColumnList reads a list such as tenant_id,trace_parent:traceparent. A column without a name has its own.
func ParseColumnList(s string) (list []event.HeaderColumn, err error) {
	for rest, more := s, true; more; {
		var column, after string
		if column, rest, err = cutIdentifier(strings.TrimSpace(rest)); err != nil {
			return nil, fmt.Errorf("is %q, which %w", s, err)
		}
		after, rest, more = strings.Cut(rest, ",")
		name, isNamed := strings.CutPrefix(strings.TrimSpace(after), ":")
		if name = strings.TrimSpace(name); isNamed == (name == "") || slices.ContainsFunc(list, func(c event.HeaderColumn) bool { return c.Column == column }) {
			return nil, fmt.Errorf("is %q: list each column once, with commas between them and special characters in double quotes; column:name gives one another name", s)
		}
		list = append(list, event.HeaderColumn{Column: column, Name: cmp.Or(name, column)})
	}
	return list, nil
}

func (e *environment) readPayloadColumns(f *faults, c *event.Columns) {
	var names []string
	for _, member := range read(f, e.PayloadColumns, ParseColumnList) {
		if slices.Contains(names, member.Name) {
			f.add(e.PayloadColumns.name, "has two members named %q: rename one with column:name", member.Name)
		}
		names, c.PayloadColumns = append(names, member.Name), append(c.PayloadColumns, member.Column)
		if member.Name != member.Column {
			if c.PayloadNames == nil {
				c.PayloadNames = map[string]string{}
			}
			c.PayloadNames[member.Column] = member.Name
		}
	}
}

// readHeaderColumns adds the header columns to the extra ones. It refuses names for which every event would be parked.
func (e *environment) readHeaderColumns(f *faults, c *event.Columns) {
	c.HeaderColumns = read(f, e.HeaderColumns, ParseColumnList)
	variable := e.HeaderColumns.name
	for i, h := range c.HeaderColumns {
		hasSameName := func(other event.HeaderColumn) bool { return strings.EqualFold(other.Name, h.Name) }
		switch {
		case isWritten(*c, h.Column):
			f.add(variable, "has the column %s, which the relay writes: leave it out", h.Column)
		case h.Name == header.Members:
		case !header.IsLegalName(h.Name):
			f.add(variable, "has the header %q: give it a name of printable ASCII without spaces and colons, with column:name", h.Name)
		case header.IsReserved(h.Name) && !strings.EqualFold(h.Name, header.TTL):
			f.add(variable, "has the header %s, which NATS or the relay sets: give it another name, with column:name", h.Name)
		case slices.ContainsFunc(c.HeaderColumns[:i], hasSameName):
			f.add(variable, "has two headers named %s: rename one with column:name", h.Name)
		}
		if !slices.Contains(c.Extra, h.Column) {
			c.Extra = append(c.Extra, h.Column)
		}
	}
}
