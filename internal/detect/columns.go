package detect

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/outbox/event"
	"outbox-relay/sink"
)

const idVariable = "OUTBOX_COLUMN_ID"

func (s *survey) chooseID(ctx context.Context) error {
	id, err := s.chooseColumn(ctx, idVariable, guessID(s.table.Columns))
	if err == nil && id == nil {
		err = fmt.Errorf("each event needs an id: set %s to a column whose values are unique", idVariable)
	}
	if err == nil && !id.Unique && !id.Serial && !id.is(kindUUID) {
		s.warn("no constraint makes %s unique. If two events have the same value, the second can be parked as a duplicate", id.SQL)
	}
	return err
}

func guessID(columns []*column) guess {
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

// chooseAttributes maps the optional columns. A wrong guess costs no event here, so it asks nothing.
func (s *survey) chooseAttributes(ctx context.Context) error {
	for _, role := range []struct {
		variable string
		find     func([]*column) []*column
	}{
		{"OUTBOX_COLUMN_AGGREGATE_TYPE", named(aggregateTypeNames, kindText, kindEnum)},
		{"OUTBOX_COLUMN_AGGREGATE_ID", named(aggregateIDNames, kindText, kindUUID, kindInteger)},
		{"OUTBOX_COLUMN_EVENT_TYPE", named(eventTypeNames, kindText, kindEnum, kindInteger)},
		{"OUTBOX_COLUMN_HEADERS", s.findHeaders},
		{"OUTBOX_COLUMN_CREATED_AT", findCreationTime},
	} {
		var g guess
		if found := role.find(s.unused()); len(found) > 0 {
			g = guess{value: found[0].SQL, reason: "its name and type"}
		}
		if _, err := s.chooseColumn(ctx, role.variable, g); err != nil {
			return err
		}
	}
	return nil
}

// named returns a function that finds columns of plain values by their names.
func named(names vocabulary, kinds ...kind) func([]*column) []*column {
	return func(columns []*column) []*column {
		return names.best(filter(columns, func(c *column) bool { return !c.holdsJSON() }), kinds...)
	}
}

// findHeaders leaves out a column whose values would get their rows parked.
func (s *survey) findHeaders(columns []*column) []*column {
	return filter(headerNames.best(columns, kindJSON, kindText), func(c *column) bool {
		for _, value := range c.samples {
			if _, err := sink.Preview(sink.MessageConfig{}, &event.Event{ID: []byte("1"), Headers: []byte(value)}); err != nil {
				s.warn("%s isn't sent as headers, since a row would be parked: %s", c.SQL, err)
				return false
			}
		}
		return true
	})
}

// findCreationTime falls back to a time that every row has from its insert on.
func findCreationTime(columns []*column) []*column {
	columns = filter(columns, (*column).holdsTimes)
	if found := createdNames.best(columns, kindTime, kindInteger); len(found) > 0 {
		return found
	}
	return filter(columns, func(c *column) bool { return c.is(kindTime) && !c.Nullable && !c.isBookkeeping() })
}

// holdsTimes reports whether the column has timestamps, or numbers with the length of epoch seconds or milliseconds.
func (c *column) holdsTimes() bool {
	return c.is(kindTime) || c.is(kindInteger) && c.Type != "int2" &&
		!slices.ContainsFunc(c.samples, func(value string) bool { return pgtime.IsSet(value) && len(value) != 10 && len(value) != 13 })
}

func (c *column) isBookkeeping() bool { return bookkeepingNames.has(c.Name) || dueNames.has(c.Name) }

// choosePayload names the payload's column, or else the columns of which the relay makes a JSON object.
func (s *survey) choosePayload(ctx context.Context) error {
	const listVariable = "OUTBOX_PAYLOAD_COLUMNS"
	if s.user.Given(listVariable) == "" {
		payload, err := s.chooseColumn(ctx, "OUTBOX_COLUMN_PAYLOAD", onlyOne(payloadCandidates(s.unused()), "is the payload", "its name or content"))
		if err != nil || payload != nil {
			return err
		}
	}
	var members []string
	for _, c := range s.table.Columns {
		if role := s.roles[c]; role != statusVariable && role != publishedAtVariable && !c.isBookkeeping() {
			members = append(members, c.SQL)
		}
	}
	_, err := s.chooseValue(ctx, listVariable, guess{value: strings.Join(members, ","), reason: "no column is the payload, so it is a JSON object of these"})
	return err
}

func payloadCandidates(columns []*column) []*column {
	found := payloadNames[:1].best(columns, kindJSON, kindText, kindBytes)
	if len(found) > 0 {
		return found
	}
	documents := filter(columns, func(c *column) bool {
		return (c.holdsJSON() || c.is(kindBytes)) && !c.isBookkeeping() && !headerNames.has(c.Name) && !aggregateIDNames.has(c.Name)
	})
	if found = payloadNames.best(documents, kindJSON, kindText, kindBytes); len(found) > 0 {
		return found
	}
	return append(documents, payloadNames.best(columns, kindText)...)
}

// templateColumn matches the names that a subject's template can have.
var templateColumn = regexp.MustCompile(`^[\w-]+$`)

// chooseSubject uses a topic column. Verbatim subjects are safe only if the user names the stream or its subjects:
// the table doesn't show which topics are still to come.
func (s *survey) chooseSubject(ctx context.Context) error {
	const listVariable = "OUTBOX_STREAM_SUBJECTS"
	topics := filter(topicNames.best(s.unused(), kindText, kindEnum), func(c *column) bool { return c.nulls == 0 && templateColumn.MatchString(c.Name) })
	var g guess
	if len(topics) > 0 {
		verbatim := "{" + topics[0].Name + ">}"
		g = guess{value: verbatim, reason: "the column is the subject, so consumers keep theirs"}
		if s.user.Given(listVariable) == "" {
			g = guess{value: "events." + verbatim,
				reason:   fmt.Sprintf("the stream takes any topic; to keep your consumers' subjects, set '%s' and %s", verbatim, listVariable),
				question: fmt.Sprintf("Which subject: %s keeps the subjects that consumers know, and events.%[1]s gives the relay its own?", verbatim)}
		}
	}
	subject, err := s.chooseValue(ctx, "OUTBOX_SUBJECT", g)
	if err != nil {
		return err
	}
	var subjects guess
	if strings.HasPrefix(subject, "{") && s.user.Given("OUTBOX_STREAM") == "" {
		subjects.question = "Which subjects does the stream have, such as orders.>,billing.>? A row with another subject is parked."
	}
	if _, err = s.chooseValue(ctx, listVariable, subjects); err == nil {
		_, err = s.chooseValue(ctx, "OUTBOX_STREAM", guess{})
	}
	return err
}
