package detect

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/sink/route"
)

// templateColumn matches the names that a subject's template can have, and templateToken a column in a template.
var (
	templateColumn = regexp.MustCompile(`^[\w-]+$`)
	templateToken  = regexp.MustCompile(`\{([^}>]+)`)
)

const subjectVariable = "OUTBOX_SUBJECT"

// chooseSubject takes the poller's subjects if NATS shows them. Otherwise it invents some, and says so.
func (s *survey) chooseSubject(ctx context.Context) error {
	topic := s.findTopicColumn(ctx)
	coreTopics, err := s.readCoreTopics(ctx, topic)
	if err != nil {
		return err
	}
	g := s.learnSubject()
	isLearned := g.value != "" || g.question != ""
	if !isLearned {
		g = s.guessSubject(topic, len(coreTopics) > 0)
	}
	template := s.chooseValue(subjectVariable, g)
	if topic != nil && template != "{"+topic.Name+">}" {
		coreTopics = nil
	}
	isInvented := !isLearned && template == g.value && s.user.Given(subjectVariable) == "" && !strings.HasPrefix(template, "{")
	columns := s.listTemplateColumns(template)
	rows := []row{nil}
	for _, c := range columns {
		if s.roles[c] == "" {
			s.roles[c] = subjectVariable
			s.use(c, "subject", subjectVariable+" names it")
		}
		if c.Nullable && s.hasRow(ctx, c.SQL+" is null") {
			s.warn("%s is NULL in some rows. In %s they get the token =, or are parked if that is the whole subject", c.SQL, template)
		}
	}
	if len(columns) > 0 && !isInvented {
		rows, err = s.table.readRows(ctx, s.conn, columns, "select distinct "+listAsText(columns)+" from "+s.table.from())
	}
	var subjects []string
	if !isInvented {
		subjects = s.renderSubjects(template, append(rows, s.rows...)...)
	}
	if isInvented {
		s.warnOfInventedSubjects()
	} else if len(s.pairs) > 0 {
		s.warnOfUnpairedRows(template)
	}
	if s.hasSeveralTables() && len(s.streams) > 0 {
		s.warn("init compares only the messages of %s. Run it with --table for each other table that has rows: one relay has one subject for all", s.table.SQL)
	}
	s.chooseStreams(template, subjects, coreTopics, isLearned || s.user.Given(subjectVariable) != "")
	if len(coreTopics) > 0 {
		s.warnOfCoreSubscribers()
	} else {
		s.warnOfUnexpectedSubjects(template, subjects)
	}
	return err
}

func listAsText(columns []*column) string {
	return strings.Join(columnNames(columns), "::text, ") + "::text"
}

func (s *survey) learnSubject() (g guess) {
	switch {
	case s.user.Given(subjectVariable) != "":
	case len(s.pairs) > 0:
		g = guess{value: s.learnTemplate(), reason: fmt.Sprintf("it gives the subject of each message that was paired with its row (%d)", len(s.pairs))}
		if other := s.findRivalTemplate(); other != "" && g.value != "" {
			return guess{check: s.checkTemplate, question: fmt.Sprintf("Which subject does the poller use? A few messages in stream %s fit %s, "+
				"and a stream that removes consumed messages fits %s. %s.", s.pairs[0].stream.Config.Name, g.value, other, restExplained)}
		}
	case s.proposal.ReplacesDebezium && len(s.rows) == 0:
		g = s.guessRouterSubject()
	default:
		g = guess{value: s.matchTemplate(), reason: "with it, the rows have subjects that the streams or their consumers name"}
	}
	if g.value == "" || s.user.Given(subjectsVariable) != "" && !strings.HasPrefix(g.value, "{") { // that variable needs a subject that is a column
		return guess{}
	}
	g.value = s.fitLastToken(g.value)
	if strings.HasSuffix(g.value, ">}") {
		g.reason += "; " + restExplained
	}
	return g
}

const restExplained = "{column>} is the column's value with its dots"

func (s *survey) warnOfInventedSubjects() {
	if len(s.pairs) > 0 {
		s.warn("%s: no template gives all the poller's subjects, such as %s in stream %s", inventedSubjects, s.pairs[0].Subject, s.pairs[0].stream.Config.Name)
		return
	}
	var streams string
	if len(s.streams) > 0 {
		streams = " (streams: " + quote.Cut(listStreams(s.streams)) + ")"
	}
	s.warn("%s. If you have consumers, set %s and %s%s; see docs/switching.md", inventedSubjects, subjectVariable, streamVariable, streams)
}

const inventedSubjects = "the subjects are init's own invention, and existing consumers will get nothing"

// warnOfUnpairedRows names the kinds of rows for which the poller may have another rule than the pairs show.
func (s *survey) warnOfUnpairedRows(template string) {
	kinds := s.indexByRouting()
	for _, m := range s.pairs {
		delete(kinds, m.row.join(s.routingColumns()))
	}
	if subjects := s.renderSubjects(template, slices.Collect(maps.Values(kinds))...); len(subjects) > 0 {
		s.warn("init could pair no recent message for some kinds of rows, which the relay sends on %s. Check that the poller treats them like the others",
			quote.Cut(strings.Join(subjects, ", ")))
	}
}

// warnOfUnexpectedSubjects names subjects of the rows that are escaped, or that no stream or no consumer has.
func (s *survey) warnOfUnexpectedSubjects(template string, subjects []string) {
	warnOf := func(isUnexpected func(subject string, st *stream) bool, text string) {
		if found := filter(subjects, func(subject string) bool { return isUnexpected(subject, s.findStream(subject)) }); len(found) > 0 {
			s.warn("%s gives subjects such as %s, %s", template, quote.Cut(strings.Join(found, ", ")), text)
		}
	}
	warnOf(func(subject string, _ *stream) bool { return strings.Contains(subject, "=2E") },
		"which no consumer's filter expects: a dot in a token becomes =2E. "+adviseOnDots(template))
	warnOf(func(_ string, st *stream) bool { return st == nil && s.natsErr == nil && len(s.streams) > 0 },
		"which are in none of the streams "+quote.Cut(listStreams(s.streams))+", so existing consumers won't get them")
	for _, one := range s.streams {
		warnOf(func(subject string, st *stream) bool {
			return st == one && len(s.pairs) == 0 && len(st.filters) > 0 && !route.MatchesAny(st.filters, st.transform(subject))
		}, "which match no consumer's filter in stream "+one.Config.Name)
	}
}

// adviseOnDots says how to keep the dots that a template encodes.
func adviseOnDots(template string) string {
	if start, endsInColumn := strings.CutSuffix(template, "}"); endsInColumn && !strings.HasSuffix(start, ">") {
		return "To keep the dots of the last value, write " + start + ">}"
	}
	return "Only the last value can keep its dots; for others, " + fillWithSQL
}

// findTopicColumn returns the column that is named like a subject, and that every row has; nil if there is none.
func (s *survey) findTopicColumn(ctx context.Context) *column {
	for _, c := range prefer(topicNames.best(s.unused(), kindText, kindEnum), (*column).isFromRecipe) {
		isOptional := c.Nullable && (len(c.samples) == 0 && s.columnOf(eventTypeVariable) != nil || s.hasRow(ctx, c.SQL+" is null"))
		if !isOptional && templateColumn.MatchString(c.Name) {
			return c
		}
	}
	return nil
}

// guessSubject uses the topic column, which may be nil. A prefix lets the stream take the topics that are still to come, so the
// guess has one unless the user names the stream's subjects, or plain subscribers would lose their events.
func (s *survey) guessSubject(topic *column, isCore bool) guess {
	if topic == nil {
		return s.guessTypeSubject()
	}
	verbatim := "{" + topic.Name + ">}"
	g := guess{value: verbatim, reason: "the column is the subject, so consumers keep theirs", candidates: []*column{topic}, check: s.checkTemplate}
	if s.user.Given(subjectsVariable) != "" {
		return g
	}
	g.question = fmt.Sprintf("Which subject? %s is the value of the column %s with its dots, so consumers keep the subjects that they know. "+
		"events.%[1]s gives the relay its own.", verbatim, topic.SQL)
	if !isCore {
		g.value = "events." + verbatim
		g.reason = fmt.Sprintf("the stream takes any topic; to keep your consumers' subjects, set '%s' and %s. %s", verbatim, subjectsVariable, restExplained)
	}
	return g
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
