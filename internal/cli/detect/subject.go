package detect

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// templateColumn matches the names that a subject's template can have, and templateToken a column in a template.
var templateColumn, templateToken = regexp.MustCompile(`^[\w-]+$`), regexp.MustCompile(`\{([^}>]+)`)

const (
	streamVariable   = "OUTBOX_STREAM"
	subjectsVariable = "OUTBOX_STREAM_SUBJECTS"
)

func (s *survey) chooseSubject(context.Context) error {
	subject := s.chooseValue("OUTBOX_SUBJECT", s.guessSubject())
	for _, token := range templateToken.FindAllStringSubmatch(subject, -1) {
		if c := s.table.findColumn(token[1]); c != nil && s.roles[c] == "" {
			s.roles[c] = "OUTBOX_SUBJECT"
			s.use(c, "subject", "OUTBOX_SUBJECT names it")
		}
	}
	if s.chooseValue("OUTBOX_STREAM_MODE", guess{}) == "any" { // which ignores the other variables of the stream
		return nil
	}
	var subjects guess
	if strings.HasPrefix(subject, "{") && s.user.Given(streamVariable) == "" {
		subjects.question = "Which subjects does the stream have, such as orders.>,billing.>? A row with another subject is parked."
	}
	s.chooseValue(subjectsVariable, subjects)
	s.chooseValue(streamVariable, guess{})
	return nil
}

// guessSubject uses a topic column. Verbatim subjects are safe only if the user names the stream or its subjects:
// the table doesn't show which topics are still to come.
func (s *survey) guessSubject() guess {
	topics := filter(topicNames.best(s.unused(), kindText, kindEnum), func(c *column) bool { return c.nulls == 0 && templateColumn.MatchString(c.Name) })
	if len(topics) == 0 {
		return s.guessTypeSubject()
	}
	verbatim := "{" + topics[0].Name + ">}"
	if s.user.Given(subjectsVariable) != "" {
		return guess{value: verbatim, reason: "the column is the subject, so consumers keep theirs"}
	}
	return guess{value: "events." + verbatim, candidates: topics[:1],
		reason:   fmt.Sprintf("the stream takes any topic; to keep your consumers' subjects, set '%s' and %s", verbatim, subjectsVariable),
		question: fmt.Sprintf("Which subject: %s keeps the subjects that consumers know, and events.%[1]s gives the relay its own?", verbatim)}
}

// guessTypeSubject is the default subject, but keeps the dots of an event type. A stream that the user names may take no more
// tokens, so the default stays unless the rows have dots.
func (s *survey) guessTypeSubject() guess {
	eventType := s.columnOf(eventTypeVariable)
	hasDot := func(value string) bool { return strings.Contains(value, ".") }
	switch {
	case eventType == nil || eventType.is(kindInteger) || s.user.Given(subjectsVariable) != "":
		return guess{}
	case s.user.Given(streamVariable) != "" && !slices.ContainsFunc(eventType.samples, hasDot):
		return guess{}
	}
	g := guess{value: "events.{event_type>}", reason: "an event type such as user.created keeps its dots"}
	if s.columnOf(aggregateTypeVariable) != nil {
		g.value = "events.{aggregate_type}.{event_type>}"
	}
	return g
}
