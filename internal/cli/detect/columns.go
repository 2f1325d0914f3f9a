package detect

import (
	"context"
	"slices"
	"strings"

	"outbox-relay/internal/config"
	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
)

const (
	aggregateTypeVariable = "OUTBOX_COLUMN_AGGREGATE_TYPE"
	aggregateIDVariable   = "OUTBOX_COLUMN_AGGREGATE_ID"
	headerObjectVariable  = "OUTBOX_COLUMN_HEADERS"
	eventTypeVariable     = "OUTBOX_COLUMN_EVENT_TYPE"
	createdVariable       = "OUTBOX_COLUMN_CREATED_AT"
	payloadVariable       = "OUTBOX_COLUMN_PAYLOAD"
)

// chooseAttributes maps the optional columns. A wrong guess costs no event here, so it asks nothing.
func (s *survey) chooseAttributes(context.Context) error {
	for _, role := range []struct {
		variable string
		find     func([]*column) []*column
	}{
		{aggregateTypeVariable, named(aggregateTypeNames, kindText, kindEnum)},
		{aggregateIDVariable, named(aggregateIDNames, kindText, kindUUID, kindInteger)},
		{eventTypeVariable, findEventType},
		{headerObjectVariable, s.findHeaders},
		{createdVariable, findCreationTime},
	} {
		var g guess
		if found := role.find(s.unused()); len(found) > 0 {
			g = guess{value: found[0].SQL, reason: "its name and type"}
		}
		if _, err := s.chooseColumn(role.variable, g); err != nil {
			return err
		}
	}
	if c := s.columnOf(headerObjectVariable); c != nil && c.checkSamples(event.Columns{}) != nil {
		s.warn("rows are parked for their value of %s: %s", c.SQL, c.checkSamples(event.Columns{}))
	}
	return nil
}

// named returns a function that finds columns of plain values by their names.
func named(names vocabulary, kinds ...kind) func([]*column) []*column {
	return func(columns []*column) []*column {
		return names.best(filter(columns, func(c *column) bool { return !c.holdsJSON() }), kinds...)
	}
}

// findEventType falls back to the only column whose name ends in "type".
func findEventType(columns []*column) []*column {
	if found := named(eventTypeNames, kindText, kindEnum, kindInteger)(columns); len(found) > 0 {
		return found
	}
	found := named(otherTypeNames, kindText, kindEnum)(filter(columns, func(c *column) bool { return classOf(c) == nil && !c.isBookkeeping() }))
	if len(found) > 1 {
		return nil
	}
	return found
}

// findHeaders leaves a column to chooseHeaders if its values would get their rows parked. Bytes can be anything, so they need samples.
func (s *survey) findHeaders(columns []*column) []*column {
	bodies := s.learnPayload()
	found := filter(headerNames.best(columns, kindJSON, kindText, kindBytes), func(c *column) bool {
		return !slices.Contains(bodies, c) && (len(c.samples) > 0 || !c.is(kindBytes)) && c.checkSamples(event.Columns{}) == nil
	})
	return prefer(prefer(found, s.isSentAsHeaders), (*column).isFromRecipe)
}

// findCreationTime falls back to a time that every row has from its insert on.
func findCreationTime(columns []*column) []*column {
	columns = filter(columns, (*column).holdsTimes)
	if found := createdNames.best(columns, kindTime, kindInteger); len(found) > 0 {
		return found
	}
	return filter(columns, func(c *column) bool { return c.is(kindTime) && !c.Nullable && !c.isBookkeeping() && c.lead != ahead })
}

// holdsTimes reports whether the column has timestamps, or numbers with the length of epoch seconds or milliseconds.
func (c *column) holdsTimes() bool {
	return c.is(kindTime) || c.is(kindInteger) && c.Type != "smallint" &&
		!slices.ContainsFunc(c.samples, func(value string) bool { return pgtime.IsSet(value) && len(value) != 10 && len(value) != 13 })
}

func (c *column) isBookkeeping() bool {
	return bookkeepingNames.has(c.Name) || expiryNames.has(c.Name) || dueNames.has(c.Name)
}

// choosePayload names the payload's column, or else the columns of which the relay makes a JSON object.
func (s *survey) choosePayload(context.Context) error {
	const listVariable = "OUTBOX_PAYLOAD_COLUMNS"
	candidates := payloadCandidates(s.unused())
	envelope := s.learnEnvelope(candidates)
	g := s.guessPayload(candidates, envelope)
	if s.user.Given(listVariable) == "" {
		payload, err := s.chooseColumn(payloadVariable, g)
		if err != nil || payload != nil || s.isOpen(payloadVariable) {
			return err
		}
	}
	members := filter(s.table.Columns, func(c *column) bool {
		return s.roles[c] != statusVariable && s.roles[c] != publishedAtVariable && !c.isBookkeeping()
	})
	g = guess{value: strings.Join(columnNames(members), ","), reason: "no column is the payload, so it is a JSON object of these"}
	if len(envelope) > 0 {
		g = guess{value: envelope.String(), reason: "the poller's body is a JSON object of these columns"}
	}
	list := s.chooseValue(listVariable, g)
	if s.user.Given(listVariable) == "" {
		s.noteConstants(envelope)
	}
	named, _ := config.ParseColumnList(list) // init reports a fault when it loads the configuration
	for _, member := range named.Columns {
		if c := s.table.findColumn(postgres.Quote(member.Column)); c != nil {
			s.use(c, "payload member", "the body has it as "+member.Name)
		}
	}
	return nil
}

// guessPayload goes by the pairs, and only then by the candidates' names. The guess is empty if the envelope gives the body.
func (s *survey) guessPayload(candidates []*column, envelope headerList) guess {
	if bodies := prefer(s.learnPayload(), (*column).isFromRecipe); len(bodies) > 0 {
		return guess{value: bodies[0].SQL, reason: "it is the body of " + s.proposal.PredecessorName() + "'s messages"}
	}
	isEnvelopeWhole := len(envelope) > 0 && len(envelope) == len(s.listMemberNames())
	if closest := s.findClosestBody(); closest != nil && !isEnvelopeWhole {
		return guess{value: closest.SQL, reason: "it comes closest to the body of the poller's messages"}
	}
	if len(envelope) > 0 {
		return guess{}
	}
	return onlyOne(prefer(candidates, (*column).isFromRecipe), "is the payload", "its name or content")
}

func payloadCandidates(columns []*column) []*column {
	found := payloadNames[:1].best(columns, kindJSON, kindText, kindBytes)
	if len(found) == 0 { // init refuses other types by name, such as xml, or the oid of JPA's @Lob
		found = filter(columns, func(c *column) bool {
			return c.Kind == "" && payloadNames[:1].has(c.Name) || c.Type == "oid" && payloadNames.has(c.Name)
		})
	}
	if len(found) > 0 {
		return found
	}
	documents := filter(columns, func(c *column) bool {
		return (c.holdsJSON() || c.is(kindBytes)) && !c.isBookkeeping() && !headerNames.has(c.Name) && !aggregateIDNames.has(c.Name) && !traceNames.has(c.Name)
	})
	found = payloadNames.best(documents, kindJSON, kindText, kindBytes)
	if len(found) > 0 {
		return found
	}
	return prefer(append(documents, payloadNames.best(columns, kindText)...), func(c *column) bool { return classOf(c) == nil })
}
