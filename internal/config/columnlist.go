package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/header"
)

// ColumnList is the value of OUTBOX_HEADER_COLUMNS or OUTBOX_PAYLOAD_COLUMNS.
type ColumnList struct {
	Columns   []event.HeaderColumn
	Constants []event.Constant
}

// ParseColumnList reads a list such as tenant_id,trace_parent:traceparent,'shop':producer. A column without a name has its own.
func ParseColumnList(s string) (list ColumnList, err error) {
	rest := s
	for more := true; more; {
		rest = strings.TrimSpace(rest)
		if beginsWithConstant(rest) {
			rest, err = list.addConstant(rest)
		} else {
			rest, err = list.addColumn(rest)
		}
		if err != nil {
			return ColumnList{}, fmt.Errorf("is %q, which %w", hideStrings(s), err)
		}
		rest, more = strings.CutPrefix(rest, ",")
	}
	return list, nil
}

// addColumn adds the item with which s begins, and returns the rest.
func (l *ColumnList) addColumn(s string) (rest string, err error) {
	column, rest, err := cutIdentifier(s)
	if err != nil {
		return "", err
	}
	name, rest, ok := cutName(rest)
	if !ok || slices.ContainsFunc(l.Columns, func(c event.HeaderColumn) bool { return c.Column == column }) {
		return "", errors.New("can't be read: list each column once, with commas between them and special characters in double quotes; " +
			"column:name gives one another name, and 'text':name is a constant, which needs double quotes around the list in a shell")
	}
	l.Columns = append(l.Columns, event.HeaderColumn{Column: column, Name: cmp.Or(name, column)})
	return rest, nil
}

// addConstant is addColumn for a constant.
func (l *ColumnList) addConstant(s string) (rest string, err error) {
	constant, rest, err := cutConstant(s)
	if err != nil {
		return "", err
	}
	name, rest, ok := cutName(rest)
	if !ok || name == "" || strings.HasPrefix(name, ":") {
		return "", errors.New("has a constant without a name: write 'text':name or 2:name, with no cast, and '' for a quote in the text")
	}
	if strings.Contains(name, "'") {
		return "", errors.New("has a quote in a constant's name: put a comma between items, and write 'text':name")
	}
	constant.Name = name
	constant.After = len(l.Columns)
	l.Constants = append(l.Constants, constant)
	return rest, nil
}

// cutName reads the end of an item, up to its comma. ok says that this is either nothing, or a colon and a name.
func cutName(s string) (name, rest string, ok bool) {
	end, _, _ := strings.Cut(s, ",")
	name, hasColon := strings.CutPrefix(strings.TrimSpace(end), ":")
	name = strings.TrimSpace(name)
	return name, s[len(end):], hasColon == (name != "")
}

func (l *ColumnList) listNames() (names []string) {
	for _, column := range l.Columns {
		names = append(names, column.Name)
	}
	for _, constant := range l.Constants {
		names = append(names, constant.Name)
	}
	return names
}

func (e *environment) readPayloadColumns(f *faults, c *event.Columns) {
	list := read(f, e.PayloadColumns, ParseColumnList)
	names := list.listNames()
	for i, name := range names {
		if slices.Contains(names[:i], name) {
			f.add(e.PayloadColumns.name, "has two members named %q: rename one with column:name", name)
		}
	}
	if len(list.Constants) > 0 && len(list.Columns) == 0 {
		f.add(e.PayloadColumns.name, "has only constants, so every event would have the same body: add a column, such as the payload or the id")
	}
	c.PayloadConstants = list.Constants
	for _, member := range list.Columns {
		c.PayloadColumns = append(c.PayloadColumns, member.Column)
		if member.Name != member.Column {
			if c.PayloadNames == nil {
				c.PayloadNames = map[string]string{}
			}
			c.PayloadNames[member.Column] = member.Name
		}
	}
}

// readHeaderColumns adds the header columns to the extra ones.
func (e *environment) readHeaderColumns(f *faults, c *event.Columns) {
	list := read(f, e.HeaderColumns, ParseColumnList)
	c.HeaderColumns = list.Columns
	c.HeaderConstants = list.Constants
	for _, h := range list.Columns {
		if isWritten(*c, h.Column) {
			f.add(e.HeaderColumns.name, "has the column %s, which the relay writes: leave it out", h.Column)
		}
		if !slices.Contains(c.Extra, h.Column) {
			c.Extra = append(c.Extra, h.Column)
		}
	}
	e.checkHeaderNames(f, list.listNames())
}

// checkHeaderNames refuses names for which every event would be parked.
func (e *environment) checkHeaderNames(f *faults, names []string) {
	variable := e.HeaderColumns.name
	for i, name := range names {
		switch {
		case name == header.Members:
		case !header.IsLegalName(name):
			f.add(variable, "has the header %q: give it a name of printable ASCII without spaces and colons, with column:name", name)
		case !isSettableHeader(name):
			f.add(variable, "has the header %s, which NATS or the relay sets: give it another name, with column:name", name)
		case slices.ContainsFunc(names[:i], func(other string) bool { return strings.EqualFold(other, name) }):
			f.add(variable, "has two headers named %s: rename one with column:name", name)
		}
	}
}

func isSettableHeader(name string) bool {
	return header.IsLegalName(name) && (!header.IsReserved(name) || strings.EqualFold(name, header.TTL))
}
