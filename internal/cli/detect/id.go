package detect

import (
	"context"
	"fmt"
	"regexp"
	"slices"
)

const (
	idVariable    = "OUTBOX_COLUMN_ID"
	orderVariable = "OUTBOX_COLUMN_ORDER"
)

// chooseID names the id, and a sequence that gives the order if the id doesn't.
func (s *survey) chooseID(context.Context) error {
	ofID := guessID(s.table.Columns)
	if sent := s.learnID(); len(sent) > 0 {
		ofID = guess{value: sent[0].SQL, reason: "the poller sends it as Nats-Msg-Id"}
	}
	id, err := s.chooseColumn(idVariable, ofID)
	switch {
	case err != nil || s.isOpen(idVariable):
		return err
	case id == nil:
		return fmt.Errorf("each event needs an id: set %s to a column whose values are unique", idVariable)
	case !id.Unique && !id.Serial && !id.is(kindUUID):
		s.warn("no constraint makes %s unique. If two events have the same value, the second can be parked as a duplicate", id.SQL)
	}
	for _, c := range s.table.Columns {
		c.id = id
	}
	var g guess
	if found := prefer(filter(s.unused(), (*column).isSequence), func(c *column) bool { return c.InKey }); len(found) > 0 && !id.is(kindInteger) {
		g = guess{value: found[0].SQL, reason: "its numbers show the order of the rows, which the id doesn't"}
	}
	_, err = s.chooseColumn(orderVariable, g)
	return err
}

// isSequence is false for a serial that the application fills with numbers of its own, such as versions.
func (c *column) isSequence() bool {
	repeats := len(slices.Compact(slices.Sorted(slices.Values(c.samples)))) < len(c.samples)
	return c.is(kindInteger) && !c.Nullable && (c.InKey && c.Unique || c.Serial && !repeats && !versionNames.has(c.Name))
}

var uuidText = regexp.MustCompile("^" + anyUUID.String() + "$")

// isEventID reports whether the column has an id that the application gave the event, and by which consumers know it.
func (c *column) isEventID() bool {
	switch {
	case !c.Unique || c.Nullable || !c.is(kindUUID, kindText):
		return false
	case idNames.has(c.Name):
		return true
	}
	return (c.is(kindUUID) || c.hasOnly(uuidText)) && classOf(c) == nil
}

func guessID(columns []*column) guess {
	hasOwnKey := len(filter(columns, func(c *column) bool { return c.InKey && c.Unique && !c.is(kindInteger) })) > 0
	if found := prefer(filter(columns, (*column).isEventID), func(c *column) bool { return idNames.has(c.Name) }); len(found) > 0 && !hasOwnKey {
		return guess{value: found[0].SQL, reason: "it is the event's own unique id"}
	}
	for _, rule := range []struct {
		reason string
		holds  func(*column) bool
	}{
		{"the primary key", func(c *column) bool { return c.InKey && c.Unique }},
		{"it is unique", func(c *column) bool { return c.Unique && !c.Nullable }},
		{"a sequence gives its values", func(c *column) bool { return c.Serial }},
		{"its name, and it is a UUID", func(c *column) bool { return c.is(kindUUID) && !c.Nullable && idNames.has(c.Name) }},
	} {
		if found := prefer(filter(columns, rule.holds), func(c *column) bool { return c.Indexed }); len(found) > 0 {
			return guess{value: found[0].SQL, reason: rule.reason}
		}
	}
	return guess{question: "Which column has a different value for each event: " + listColumns(columns) + "? If none has, the table needs one, such as a uuid with a default and a unique index."}
}
